"""Algorithm recommendation, shared by the ``recommend`` command and the Python API."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import TypeAlias

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.winners import median_seconds, run_seconds, sort_by_time
from dsgd_bench.api.execution import results_of
from dsgd_bench.api.results import Results
from dsgd_bench.config import conditions, naming
from dsgd_bench.config.conditions import Conditions
from dsgd_bench.errors import ConfigError
from dsgd_bench.recommender import ranking
from dsgd_bench.report import verdict, warnings
from dsgd_bench.report.tables import renderers
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.outcomes import StudyOutcome

TIME_LIMIT_FACTOR = 1.2
"""Time limit in the sensitivity analysis, as a multiple of the winner's expected time
to target."""

Simulator: TypeAlias = Callable[[Study], StudyOutcome]
"""Function that simulates the unfinished trials of a study."""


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
        Algorithms that were not simulated.
    results : Results
        The simulations behind the ranking, as returned by `dsgd_bench.simulate`.
    failed : tuple of str
        One message per failed simulation, with the reason.
    """

    asked: Conditions
    order: tuple[str, ...]
    verdict: str
    changes: str
    left_out: tuple[str, ...]
    results: Results
    failed: tuple[str, ...]

    def __repr__(self) -> str:
        summaries = _summaries(self.results)
        parts = (
            control_warning(self.results),
            describe_conditions(self.asked),
            renderers.render_text(
                ranking.ranking_table(summaries), renderers.terminal_width()
            ),
            ranking.describe_misses(summaries),
            *input_warnings(self.results),
            f"Not simulated: {', '.join(self.left_out)}." if self.left_out else "",
            self.verdict,
            self.changes,
        )
        return "\n".join(filter(None, parts))


def rank_algorithms(
    requested: Conditions, repeats: int, simulate: Simulator
) -> Recommendation:
    """Rank the algorithms by simulation, and test the winner under nearby conditions.

    Parameters
    ----------
    requested : Conditions
        The machine and the workload.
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
    study = conditions.build_study(requested, repeats)
    outcome = simulate(study)
    results = results_of(outcome, study)
    check_target(results)
    summaries = ranking.candidates(_summaries(results))
    changes, failed_variations = _analyze_sensitivity(requested, summaries, simulate)
    kinds = {trial.algorithm.kind for trial in study.trials}
    return Recommendation(
        requested,
        tuple(summary.algorithm for summary in sort_by_time(summaries)),
        ranking.describe_winner(summaries),
        changes,
        tuple(name for name in ALGORITHMS if name not in kinds),
        results,
        failure_messages(outcome) + failed_variations,
    )


def failure_messages(outcome: StudyOutcome) -> tuple[str, ...]:
    """Return one message per failed trial, with the reason."""
    return tuple(
        f"{naming.label(trial.algorithm)} failed: {reason}"
        for trial, reason in outcome.failed
    )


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
    return verdict.control_warning(verdict.decide(_summaries(results)))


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
        f"{requested.ranks} ranks over {network}",
        _describe_stragglers(requested),
    ]
    if requested.link_bandwidth:
        bandwidth = format_si(requested.link_bandwidth, "bit/s")
        machine.append(f"{requested.slow_links} with a link of {bandwidth}")
    workload = (
        requested.study,
        f"model size {requested.bytes / 1e6:g} MB" if requested.bytes else "",
        f"gradient time {requested.gradient_time:g} s",
        "" if requested.target is None else f"target loss {requested.target:g}",
    )
    return f"{', '.join(machine)}: {', '.join(filter(None, workload))}"


def _describe_stragglers(requested: Conditions) -> str:
    if requested.speeds:
        return f"speeds recorded in {requested.speeds}"
    stragglers = f"{requested.slow_ranks} of them {requested.slow:g} times slower"
    return stragglers if requested.slow > 1 else "all equally fast"


def _summaries(results: Results) -> tuple[ConfigSummary, ...]:
    return results.report.studies[0].configs


def _analyze_sensitivity(
    requested: Conditions, summaries: Sequence[ConfigSummary], simulate: Simulator
) -> tuple[str, tuple[str, ...]]:
    """Run the sensitivity analysis; return its summary and the failed trials.

    Under each variation of the conditions, every algorithm is simulated once, up to
    `TIME_LIMIT_FACTOR` times the winner's expected time to target. That estimate can be
    too low if speeds vary over time, so a variation in which no algorithm reaches the
    target within the limit is simulated again with the full budget.
    """
    if not ranking.leaders(summaries):
        return "", ()
    winner = sort_by_time(summaries)[0]
    # the variations use the same seed as the first repeat
    winner_seconds = run_seconds(
        min(winner.group.rows, key=lambda row: row.trial.repeat)
    )
    if winner_seconds == inf:
        winner_seconds = median_seconds(winner)
    full_studies, limits = {}, {}
    for variation in conditions.sensitivity_variants(requested):
        label = _describe_variation(requested, variation)
        full_studies[label] = conditions.without_control(
            conditions.build_study(variation, 1)
        )
        limits[label] = (
            TIME_LIMIT_FACTOR
            * winner_seconds
            * conditions.max_time_ratio(requested, variation)
        )
    limited = {
        label: conditions.with_time_limit(full_studies[label], limits[label])
        for label in full_studies
    }
    results, failed = _simulate_together(limited, simulate)
    # synchronous algorithms run some steps past the limit and may reach the target then
    late = [
        name
        for name in full_studies
        if min(map(median_seconds, results[name]), default=0.0) > limits[name]
    ]
    if late:
        extended, more_failed = _simulate_together(
            {label: full_studies[label] for label in late}, simulate
        )
        results, failed = results | extended, failed + more_failed
    return ranking.describe_sensitivity(summaries, results), failed


def _simulate_together(
    studies: Mapping[str, Study], simulate: Simulator
) -> tuple[dict[str, tuple[ConfigSummary, ...]], tuple[str, ...]]:
    """Simulate several studies as one; return their summaries and the failures."""
    trials = tuple(trial for study in studies.values() for trial in study.trials)
    outcome = simulate(structs.replace(next(iter(studies.values())), trials=trials))
    summaries = {
        name: _summaries(results_of(outcome, part)) for name, part in studies.items()
    }
    return summaries, failure_messages(outcome)


def _describe_variation(requested: Conditions, other: Conditions) -> str:
    """Describe how the variation `other` differs from the requested conditions."""
    if other.gradient_time != requested.gradient_time:
        return f"a gradient time of {format_si(other.gradient_time, 's')}"
    return f"one worker {other.slow:g} times slower" if other.slows else "no straggler"
