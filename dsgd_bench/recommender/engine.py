"""Algorithm recommendation, shared by the ``recommend`` command and the Python API."""

import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from math import inf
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

SENSITIVITY_ALGORITHMS = 3
"""Number of tuned algorithms in the sensitivity analysis, besides AllReduce-SGD."""


@dataclass(frozen=True, repr=False)
class Recommendation:
    """Ranking of algorithms by time to target; its ``repr`` is the full report.

    Attributes
    ----------
    asked : Conditions
        The machine and the workload.
    order : tuple of str
        The algorithms, fastest first, excluding the no-communication control.
    verdict : str
        The winner, and whether its lead is statistically significant.
    changes : str
        The changes of the conditions that would produce a different winner.
    left_out : tuple of str
        Algorithms that are not in `order`: those that cannot win, cannot run, or are
        not part of the study.
    results : Results
        The simulations behind the ranking, as returned by `dsgd_bench.simulate`.
    failed : tuple of str
        One message per failed simulation, with the reason.
    timing : str
        The timing table of all algorithms; empty if they were not tuned.
    settings : mapping
        The tuned settings of each ranked algorithm, by study key.
    notes : tuple of str
        The tuning effort, the algorithms left out, and the limits of the prediction.
    confirmation : tuple of Path
        Study files that confirm the three fastest algorithms on the real machine.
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

    @property
    def tuned(self) -> bool:
        """Whether the algorithms were tuned."""
        return bool(self.settings)

    def ranking_text(self) -> str:
        """Return the part of the report that follows the timing table."""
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
            map(_confirmation_command, CONFIRMED, self.confirmation),
        )
        texts = ("\n".join(filter(None, lines)) for lines in paragraphs)
        return "\n\n".join(filter(None, texts))

    def __repr__(self) -> str:
        parts = (
            control_warning(self.results),
            describe_conditions(self.asked),
            self.timing,
            self.ranking_text(),
        )
        return "\n".join(filter(None, parts))


CONFIRMED = ("times to target", "step times at your model size")
"""The quantity that each study of `Recommendation.confirmation` measures."""


def _confirmation_command(quantity: str, path: Path) -> str:
    command = f"dsgd-bench run {shlex.quote(str(path))}"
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
    varied = conditions.without_control(conditions.build_study(asked, 1))
    ranked = _with_sensitivity(ranked, varied, simulate)
    return replace(ranked, notes=notes.untuned(scenario, ranked.left_out))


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
    varied = replace(
        selected, outcomes=_fastest(ranked, selected, SENSITIVITY_ALGORITHMS)
    )
    ranked = _with_sensitivity(ranked, varied.study(base, 1), simulate)
    top = _fastest(ranked, selected, confirmation.TOP)
    has_winner = ranking.leaders(summaries_of(ranked.results))
    return replace(
        ranked,
        changes=ranked.changes and f"{ranked.changes} {notes.varied(varied)}",
        failed=selected.failed + ranked.failed,
        timing=selected.timing,
        settings={
            _label(outcome): outcome.record.chosen
            for outcome in selected.outcomes
            if outcome.record is not None
        },
        notes=notes.tuned(scenario, selected, _reference_steps(ranked)),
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
    verdicts = ranking.describe_winner(summaries), ranking.describe_overlap(summaries)
    return Recommendation(
        requested,
        tuple(summary.algorithm for summary in sort_by_time(summaries)),
        " ".join(filter(None, verdicts)),
        "",
        tuple(name for name in ALGORITHMS if name not in kinds),
        results,
        failure_messages(outcome),
    )


def _with_sensitivity(
    ranked: Recommendation, study: Study, simulate: Simulator
) -> Recommendation:
    summaries = ranking.candidates(summaries_of(ranked.results))
    changes, failed = sensitivity.analyze(ranked.asked, study, summaries, simulate)
    return replace(ranked, changes=changes, failed=ranked.failed + failed)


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


def _reference_steps(ranked: Recommendation) -> float:
    """Return the steps in which AllReduce-SGD reaches the target; may be infinite."""
    summaries = summaries_of(ranked.results)
    return next((ranking.steps_to_target(s) for s in summaries if s.is_reference), inf)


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


def describe_conditions(requested: Conditions) -> str:
    """Describe the requested conditions in one line."""
    overrides = (requested.latency, "s"), (requested.bandwidth, "bit/s")
    links = " and ".join(format_si(value, unit) for value, unit in overrides if value)
    network = f"{requested.profile} with {links}" if links else requested.profile
    machine = [
        f"{_describe_ranks(requested)} over {network}",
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


def _describe_ranks(requested: Conditions) -> str:
    text, gpus = f"{requested.ranks} ranks", requested.gpus_per_node
    if gpus:
        text = f"{requested.ranks} GPUs, {gpus} per node,"
    if requested.group_size > 1:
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
