"""The `Recommendation`: the result of a prediction or of short runs."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dsgd_bench.api.results import Results
from dsgd_bench.report.answer import verdict
from dsgd_bench.report.tables import renderers
from dsgd_bench.report.warnings import checks as warnings
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.description import describe_conditions
from dsgd_bench.tools.recommender.short_runs import confirmation, ranking
from dsgd_bench.tools.recommender.simulations import summaries_of


@dataclass(frozen=True, repr=False)
class Recommendation:
    """Ranking of algorithms by time to target; its ``repr`` is the report.

    Attributes
    ----------
    asked : Conditions
        The machine and the workload.
    order : tuple of str
        The ranked algorithms, best first, excluding the no-communication control.
    verdict : str
        The winner, its speedup, and how certain that is.
    changes : str
        The changes of the conditions that would produce a different winner.
    left_out : tuple of str
        Algorithms that are not in `order`: those that have no sample factor, cannot
        win, cannot run, or are not part of the study.
    results : Results
        The simulations behind the ranking, as returned by `dsgd_bench.simulate`.
        For a long run they are timing runs of the baseline and the three leading
        plans, each on its own ranks and batch, and are simulated on first use.
    failed : tuple of str
        One message per failed simulation, with the reason.
    timing : str
        The table of all algorithms with their timing; empty for an untuned ranking.
    settings : mapping
        The chosen settings of each ranked algorithm, by study key. For a long run they
        include its plan's ranks and batch.
    notes : tuple of str
        The tuning effort, the algorithms left out, and the limits of the prediction.
    confirmation : tuple of Path
        Study files that confirm the three fastest algorithms on the real machine. A
        long run has one for each plan in `results`, the recommended one first.
        Neither these studies nor the timing runs shard the model.
    summary : str
        The short answer for a long run; empty for a ranking from short runs.
    rows : tuple of dict
        For a long run, every plan that was compared, as plain numbers and strings; the
        recommended one is first. An unknown value is None. The keys are:

        - ``name``, ``algorithm``, ``settings``, ``is_recommended``, ``is_baseline``;
        - ``precision``: the number format before any codec;
        - ``nodes``, ``ranks``, ``workers``, ``ranks_per_worker``, ``is_sharded``;
        - ``left_out``: the slow nodes that the plan omits;
        - ``global_batch``, ``accumulation``, ``steps``;
        - ``batch_factor``: the factor by which the batch raises the tokens needed;
        - ``step_seconds``, and ``sent_bytes`` per worker;
        - ``memory_bytes``: the peak per GPU, without activations;
        - ``seconds``, ``speedup`` and ``k``, each also with ``_low`` and ``_high``;
        - ``k_bound``: in place of ``k``, an upper bound, which the times then use;
        - ``cautious_seconds`` and ``gpu_hours`` of the whole run;
        - ``break_even_k``: the k at which the plan equals the baseline;
        - ``source``, ``evidence``: the origin of k.
    script, baseline_script : str
        For a long run, the training scripts of the recommended plan and of the baseline
        in plain PyTorch. If `Conditions.settings` name algorithms, `script` runs the
        best of them.
    """

    asked: Conditions
    order: tuple[str, ...]
    verdict: str
    changes: str
    left_out: tuple[str, ...]
    results: Results
    failed: tuple[str, ...]
    timing: str = ""
    settings: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    notes: tuple[str, ...] = ()
    confirmation: tuple[Path, ...] = ()
    summary: str = ""
    rows: tuple[dict[str, Any], ...] = ()
    script: str = ""
    baseline_script: str = ""

    @property
    def tuned(self) -> bool:
        """Whether the algorithms' settings were chosen for these conditions."""
        return bool(self.settings)

    def ranking_text(self) -> str:
        """Return the part of the report that follows the timing table."""
        if self.summary:
            return self.summary
        summaries = summaries_of(self.results)
        table = ranking.ranking_table(summaries, self.settings)
        remarks = ranking.describe_misses(summaries), *input_warnings(self.results)
        ranked = (
            "Time to target with tuned settings, on seeds that the search did not use:"
            if self.tuned
            else "",
            renderers.render_text(table, renderers.terminal_width()),
        )
        paragraphs = (
            ranked,
            [f"- {note}" for note in (*remarks, *self.notes) if note],
            (self.verdict, self.changes),
            map(confirmation_command, self.confirmation),
        )
        texts = ("\n".join(filter(None, lines)) for lines in paragraphs)
        return "\n\n".join(filter(None, texts))

    def __repr__(self) -> str:
        if self.summary:
            return self.summary
        parts = (
            control_warning(self.results),
            describe_conditions(self.asked),
            self.timing,
            self.ranking_text(),
        )
        return "\n".join(filter(None, parts))


def confirmation_command(path: Path) -> str:
    """Return a sentence with the command that runs a confirming study."""
    command, quantity = f"dsgd-bench run {shlex.quote(str(path))}", "times to target"
    if path.name.startswith(confirmation.TIMING):
        quantity = "step times at your model size"
    if path.name.startswith(confirmation.UNTUNED):
        command += " --tune"
    return f"To confirm the {quantity} on the real machine: {command}"


def control_warning(results: Results) -> str:
    """Return the warning that the workload does not need communication, or ``""``."""
    return verdict.control_warning(verdict.decide(summaries_of(results)))


def input_warnings(results: Results) -> list[str]:
    """Return the report's warnings on short speed recordings and known faults."""
    reported = (
        warning for study in results.report.studies for warning in study.warnings
    )
    kinds = warnings.SHORT_RECORDINGS, warnings.KNOWN_FAULT
    return [warning.text for warning in reported if warning.kind in kinds]
