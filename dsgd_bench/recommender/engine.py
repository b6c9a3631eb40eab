"""The `Recommendation`, and rankings from short simulated training runs."""

import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.winners import run_seconds, sort_by_time
from dsgd_bench.api.execution import results_of
from dsgd_bench.api.results import Results
from dsgd_bench.config import conditions
from dsgd_bench.config.conditions import Conditions
from dsgd_bench.errors import ConfigError
from dsgd_bench.recommender import (
    confirmation,
    notes,
    ranking,
    run_time,
    selection,
    sensitivity,
)
from dsgd_bench.recommender.selection import Selection
from dsgd_bench.recommender.simulations import Simulator, failure_messages, summaries_of
from dsgd_bench.recommender.workload import Scenario
from dsgd_bench.report import verdict, warnings
from dsgd_bench.report.tables import renderers
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.spec import model_size
from dsgd_bench.spec.trial import Study
from dsgd_bench.tuning.study_tuning import TuningSetup
from dsgd_bench.tuning.tuner import SearchOutcome

REPEATS = 3
"""Default number of short runs per algorithm."""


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
        For a long run they are timing runs of the leading algorithms, without
        sharding or a target, and are simulated on first use.
    failed : tuple of str
        One message per failed simulation, with the reason.
    timing : str
        The table of all algorithms with their timing; empty for an untuned ranking.
    settings : mapping
        The chosen settings of each ranked algorithm, by study key.
    notes : tuple of str
        The tuning effort, the algorithms left out, and the limits of the prediction.
    confirmation : tuple of Path
        Study files that confirm the three fastest algorithms on the real machine.
    summary : str
        The short answer for a long run; empty for a ranking from short runs.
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


def rank_algorithms(
    requested: Conditions | Scenario, repeats: int, simulate: Simulator
) -> Recommendation:
    """Rank the study's algorithms untuned, and test the winner under nearby conditions.

    Parameters
    ----------
    requested : Conditions or Scenario
        The machine and the workload; `workload.prepare` adds the measurements.
    repeats : int
        Number of simulations per algorithm.
    simulate : callable
        Function that simulates the unfinished trials of a study, such as
        `simulate_with_progress`.

    Raises
    ------
    ConfigError
        If the conditions are invalid or need more memory than is available, or the
        initial model already meets the target.
    TraceError
        If the results cannot be written, or no trial completed.
    """
    scenario = requested if isinstance(requested, Scenario) else Scenario(requested)
    asked = scenario.conditions
    ranked = _rank(asked, conditions.build_study(asked, repeats), simulate)
    summaries = summaries_of(ranked.results)
    changes, failed = sensitivity.analyze(asked, repeats, summaries, simulate)
    return replace(
        ranked,
        changes=changes,
        failed=ranked.failed + failed,
        notes=notes.untuned(scenario, ranked.left_out),
    )


def rank_tuned(
    scenario: Scenario,
    repeats: int,
    simulate: Simulator,
    setup: TuningSetup,
    *,
    trials: int | None,
    show_timing: Callable[[str], None],
) -> Recommendation:
    """Screen all algorithms, tune those that can still win, and rank them.

    `trials` is the number of settings to try per algorithm, and `show_timing` receives
    the timing table as soon as it is ready. See `rank_algorithms` for the other
    parameters and the errors.
    """
    requested = scenario.conditions
    base = conditions.build_study(requested, 1)
    selected = selection.select(
        base,
        selection.search_options(base, trials),
        setup,
        requested=requested,
        show_timing=show_timing,
    )
    study = selected.study(base, repeats)
    limited = conditions.with_time_limit(study, selected.time_limit)
    ranked = _rank(requested, limited, simulate)
    top = _fastest(ranked, selected, confirmation.TOP)
    has_winner = ranking.leaders(summaries_of(ranked.results))
    return replace(
        ranked,
        changes=sensitivity.NOT_ANALYZED if has_winner else "",
        failed=selected.failed + ranked.failed,
        timing=selected.timing,
        settings={
            _label(outcome): outcome.record.chosen
            for outcome in selected.outcomes
            if outcome.record is not None
        },
        notes=notes.tuned(scenario, selected),
        confirmation=confirmation.write_studies(
            base, top, repeats, setup.results, scenario.replaced
        )
        if has_winner
        else (),
    )


def announce_untuned(requested: Conditions, repeats: int, setup: TuningSetup) -> None:
    """Announce the estimated run time of `rank_algorithms`."""
    study = conditions.build_study(requested, repeats)
    setup.announce(run_time.describe_untuned(study, setup.jobs))


def _rank(requested: Conditions, study: Study, simulate: Simulator) -> Recommendation:
    """Simulate a study and rank its algorithms."""
    outcome = simulate(study)
    results = results_of(outcome, study)
    check_target(results)
    summaries = ranking.candidates(summaries_of(results))
    kinds = {trial.algorithm.kind for trial in study.trials}
    verdicts = (
        ranking.describe_winner(summaries),
        ranking.describe_overlap(summaries),
        ranking.describe_run_length(summaries),
    )
    return Recommendation(
        requested,
        tuple(summary.algorithm for summary in sort_by_time(summaries)),
        " ".join(filter(None, verdicts)),
        "",
        tuple(name for name in ALGORITHMS if name not in kinds),
        results,
        failure_messages(outcome),
    )


def _fastest(
    ranked: Recommendation, selected: Selection, count: int
) -> tuple[SearchOutcome, ...]:
    """Return the searches of the `count` fastest algorithms and of the baselines."""
    reference, *others = selected.outcomes
    names = ranked.order[:count]
    return reference, *(
        outcome
        for outcome in others
        if _label(outcome) in names
        or outcome.trial.algorithm.kind == OVERLAPPED_BASELINE
    )


def _label(outcome: SearchOutcome) -> str:
    """Return the name under which a tuned algorithm is ranked."""
    return labels.algorithm_label(structs.replace(outcome.trial, tuning=outcome.record))


def check_target(results: Results) -> None:
    """Reject a target that is too easy to rank the algorithms.

    Raises
    ------
    ConfigError
        If the initial model of any repeat already meets the target.
    """
    for study in results.report.studies:
        rows = (row for summary in study.configs for row in summary.group.rows)
        if early := [row for row in rows if run_seconds(row) == 0]:
            raise ConfigError(
                f"the initial model already meets the target "
                f"({early[0].trial.target}): choose a harder target"
            )


def control_warning(results: Results) -> str:
    """Return the warning that the workload does not need communication, or ``""``."""
    return verdict.control_warning(verdict.decide(summaries_of(results)))


def input_warnings(results: Results) -> list[str]:
    """Return the report's warnings on short speed recordings and legacy traces."""
    reported = (
        warning for study in results.report.studies for warning in study.warnings
    )
    kinds = warnings.SHORT_RECORDINGS, warnings.LEGACY_DEFINITION
    return [warning.text for warning in reported if warning.kind in kinds]


def describe_conditions(requested: Conditions, *, as_workers: bool = True) -> str:
    """Describe the conditions in one line, optionally with the number of workers."""
    per_node = "bit/s per node" if requested.gpus_per_node else "bit/s"
    overrides = (requested.latency, "s"), (requested.bandwidth, per_node)
    links = " and ".join(format_si(value, unit) for value, unit in overrides if value)
    network = f"{requested.profile} with {links}" if links else requested.profile
    machine = [
        f"{_describe_ranks(requested, as_workers=as_workers)} over {network}",
        _describe_stragglers(requested),
    ]
    if requested.link_bandwidth:
        bandwidth = format_si(requested.link_bandwidth, "bit/s")
        machine.append(f"{requested.slow_links} with a link of {bandwidth}")
    workload = (
        requested.study or requested.workload,
        _describe_model(requested),
        f"gradient time {requested.gradient_seconds:g} s",
        "" if requested.target is None else f"target loss {requested.target:g}",
    )
    return f"{', '.join(machine)}: {', '.join(filter(None, workload))}"


def _describe_ranks(requested: Conditions, *, as_workers: bool) -> str:
    text, gpus = f"{requested.ranks} ranks", requested.gpus_per_node
    if gpus:
        text = f"{requested.ranks} GPUs, {gpus} per node,"
    if requested.group_size > 1 and as_workers:
        text += f" as {requested.workers} workers"
    return text


def _describe_model(requested: Conditions) -> str:
    if not requested.bytes:
        return ""
    if not requested.parameters:
        return f"model size {requested.bytes / 1e6:g} MB"
    count = model_size.format_parameters(requested.parameters)
    size = format_si(requested.bytes, "B")
    return f"{count} parameters in {requested.precision} ({size})"


def _describe_stragglers(requested: Conditions) -> str:
    if requested.speeds:
        return f"speeds recorded in {requested.speeds}"
    unit = "of them" if requested.group_size == 1 else "of the ranks"
    stragglers = f"{requested.slow_ranks} {unit} {requested.slow:g} times slower"
    return stragglers if requested.slow > 1 else "all equally fast"
