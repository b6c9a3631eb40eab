"""Algorithm recommendation, shared by the ``recommend`` command and the Python API."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import TypeAlias

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.winners import ranked, run_seconds, seconds
from dsgd_bench.api.results import Results
from dsgd_bench.config import conditions, naming
from dsgd_bench.config.conditions import Conditions
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.recommender import ranking
from dsgd_bench.report import legacy_warning, verdict, warnings
from dsgd_bench.report.tables import renderers
from dsgd_bench.report.tables.numbers import scaled
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.runner import StudyOutcome

MARGIN = 1.2
"""Time limit in the sensitivity analysis, as a multiple of the winner's expected time
to target."""

Simulate: TypeAlias = Callable[[Study], StudyOutcome]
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
        lines = _lines(self.results)
        said = (
            control_warning(self.results),
            question(self.asked),
            renderers.text(ranking.table(lines), renderers.width()),
            ranking.missed(lines),
            *short_recordings(self.results),
            f"Not simulated: {', '.join(self.left_out)}." if self.left_out else "",
            self.verdict,
            self.changes,
        )
        return "\n".join(filter(None, said))


def recommend(asked: Conditions, repeats: int, simulate: Simulate) -> Recommendation:
    """Rank the algorithms by simulation, and test the winner under nearby conditions.

    Parameters
    ----------
    asked : Conditions
        The machine and the workload.
    repeats : int
        Number of simulations per algorithm.
    simulate : callable
        Function that simulates the unfinished trials of a study, such as `simulated`.

    Raises
    ------
    ConfigError
        If the conditions are invalid or need more memory than is available, or the
        initial model already meets the target.
    TraceError
        If the results cannot be written, or no trial completed.
    """
    study = conditions.study(asked, repeats)
    outcome = simulate(study)
    found = results_of(outcome, study)
    check_target(found)
    lines = ranking.candidates(_lines(found))
    changes, failed_beside = _changes(asked, lines, simulate)
    kinds = {trial.algorithm.kind for trial in study.trials}
    return Recommendation(
        asked,
        tuple(line.algorithm for line in ranked(lines)),
        ranking.verdict(lines),
        changes,
        tuple(name for name in ALGORITHMS if name not in kinds),
        found,
        failures(outcome) + failed_beside,
    )


def simulated(
    study: Study, results: Path, jobs: int, *, silent: bool = False
) -> StudyOutcome:
    """Simulate the unfinished trials, `jobs` at a time, with a progress display.

    Raises
    ------
    ConfigError
        If there is not enough memory.
    TraceError
        If the results folder cannot be written.
    """
    from dsgd_bench.cli.progress import study_display
    from dsgd_bench.study import plan, simulation, unhashed_results

    plan.check_memory(plan.costs(study), jobs)
    study = unhashed_results.adopt(study, results)
    with study_display(study, silent=silent) as display:
        return simulation.simulate_study(study, results, display, jobs)


def results_of(outcome: StudyOutcome, study: Study) -> Results:
    """Return the available results of a study's trials."""
    from dsgd_bench.study import unhashed_results

    study = unhashed_results.match(study, outcome.folder)
    return Results(outcome.folder, ids={trial_id(trial) for trial in study.trials})


def failures(outcome: StudyOutcome) -> tuple[str, ...]:
    """Return one message per failed trial, with the reason."""
    return tuple(
        f"{naming.label(trial.algorithm)} failed: {reason}"
        for trial, reason in outcome.failed
    )


def check_target(found: Results) -> None:
    """Reject a target that is too easy to rank the algorithms.

    Raises
    ------
    ConfigError
        If the initial model of any repeat already meets the target.
    """
    for study in found.report.studies:
        rows = (row for line in study.lines for row in line.group.rows)
        if early := [row for row in rows if run_seconds(row) == 0]:
            raise ConfigError(
                f"the initial model already meets the target "
                f"({early[0].trial.target}): choose a harder target"
            )


def control_warning(found: Results) -> str:
    """Return the warning that the workload does not need communication, or ``""``."""
    return verdict.control_warning(verdict.decide(_lines(found)))


def short_recordings(found: Results) -> list[str]:
    """Return the report's warnings on short speed recordings and legacy traces."""
    cautions = (each for study in found.report.studies for each in study.cautions)
    kinds = warnings.SHORT_RECORDINGS, legacy_warning.KIND
    return [each.text for each in cautions if each.kind in kinds]


def question(asked: Conditions) -> str:
    """Describe the requested conditions in one line."""
    given = (asked.latency, "s"), (asked.rate, "bit/s")
    links = " and ".join(scaled(value, unit) for value, unit in given if value)
    network = f"{asked.profile} with {links}" if links else asked.profile
    machine = [f"{asked.ranks} ranks over {network}", _uneven(asked)]
    if asked.link_rate:
        rate = scaled(asked.link_rate, "bit/s")
        machine.append(f"{asked.slow_links} with a link of {rate}")
    job = (
        asked.study,
        f"model size {asked.bytes / 1e6:g} MB" if asked.bytes else "",
        f"gradient time {asked.gradient:g} s",
        "" if asked.target is None else f"target loss {asked.target:g}",
    )
    return f"{', '.join(machine)}: {', '.join(filter(None, job))}"


def _uneven(asked: Conditions) -> str:
    if asked.speeds:
        return f"speeds recorded in {asked.speeds}"
    uneven = f"{asked.slow_ranks} of them {asked.slow:g} times slower"
    return uneven if asked.slow > 1 else "all equally fast"


def _lines(found: Results) -> tuple[Line, ...]:
    return found.report.studies[0].lines


def _changes(
    asked: Conditions, lines: Sequence[Line], simulate: Simulate
) -> tuple[str, tuple[str, ...]]:
    """Run the sensitivity analysis; return its summary and the failed trials.

    Under each variation of the conditions, every algorithm is simulated once, up to
    `MARGIN` times the winner's expected time to target. That estimate can be too low if
    speeds vary over time, so a variation in which no algorithm reaches the target
    within the limit is simulated again with the full budget.
    """
    if not ranking.leaders(lines):
        return "", ()
    first = ranked(lines)[0]
    # the variations use the same seed as the first repeat
    taken = run_seconds(min(first.group.rows, key=lambda row: row.trial.repeat))
    if taken == inf:
        taken = seconds(first)
    whole, limits = {}, {}
    for each in conditions.variations(asked):
        words = _difference(asked, each)
        whole[words] = conditions.without_control(conditions.study(each, 1))
        limits[words] = MARGIN * taken * conditions.slower(asked, each)
    short = {words: conditions.ending(whole[words], limits[words]) for words in whole}
    there, failed = _together(short, simulate)
    # synchronous algorithms run some steps past the limit and may reach the target then
    late = [w for w in whole if min(map(seconds, there[w]), default=0.0) > limits[w]]
    if late:
        longer, more = _together({words: whole[words] for words in late}, simulate)
        there, failed = there | longer, failed + more
    return ranking.changes(lines, there), failed


def _together(
    studies: Mapping[str, Study], simulate: Simulate
) -> tuple[dict[str, tuple[Line, ...]], tuple[str, ...]]:
    """Simulate several studies as one; return their summaries and the failures."""
    trials = tuple(trial for study in studies.values() for trial in study.trials)
    outcome = simulate(structs.replace(next(iter(studies.values())), trials=trials))
    found = {name: _lines(results_of(outcome, each)) for name, each in studies.items()}
    return found, failures(outcome)


def _difference(asked: Conditions, other: Conditions) -> str:
    """Describe how the variation `other` differs from the requested conditions."""
    if other.gradient != asked.gradient:
        return f"a gradient time of {scaled(other.gradient, 's')}"
    return f"one worker {other.slow:g} times slower" if other.slows else "no straggler"
