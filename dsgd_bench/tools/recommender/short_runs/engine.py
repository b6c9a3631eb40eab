"""Rankings from short simulated training runs.

Unless its settings say otherwise, a workload function trains for 100 steps, with SGD,
batches of 32 and a target that the search derives.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.winners import run_seconds, sort_by_time
from dsgd_bench.api.execution import results_of
from dsgd_bench.api.results import Results
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import Study
from dsgd_bench.tools.recommender import condition_studies
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.recommendation import Recommendation
from dsgd_bench.tools.recommender.short_runs import (
    confirmation,
    notes,
    ranking,
    run_time,
    selection,
)
from dsgd_bench.tools.recommender.short_runs.selection import Selection
from dsgd_bench.tools.recommender.simulations import (
    Simulator,
    failure_messages,
    summaries_of,
)
from dsgd_bench.tools.recommender.workload import Scenario
from dsgd_bench.tools.tuning.study_tuning import TuningSetup
from dsgd_bench.tools.tuning.tuner import SearchOutcome

REPEATS = 3
"""Default number of short runs per algorithm."""

NOT_ANALYZED = (
    "Other bandwidths and stragglers need their own tuning: run the command again with "
    "them."
)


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
    ranked = _rank(asked, condition_studies.build_study(asked, repeats), simulate)
    summaries = summaries_of(ranked.results)
    changes, failed = analyze(asked, repeats, summaries, simulate)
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
    base = condition_studies.build_study(requested, 1)
    selected = selection.select(
        base,
        selection.search_options(base, trials),
        setup,
        requested=requested,
        show_timing=show_timing,
    )
    study = selected.study(base, repeats)
    limited = condition_studies.with_time_limit(study, selected.time_limit)
    ranked = _rank(requested, limited, simulate)
    top = _fastest(ranked, selected, confirmation.TOP)
    has_winner = ranking.leaders(summaries_of(ranked.results))
    return replace(
        ranked,
        changes=NOT_ANALYZED if has_winner else "",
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
    study = condition_studies.build_study(requested, repeats)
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
        runs = (run for summary in study.configs for run in summary.group.runs)
        if early := [run for run in runs if run_seconds(run) == 0]:
            raise ConfigError(
                f"the initial model already meets the target "
                f"({early[0].trial.target}): choose a harder target"
            )


def analyze(
    requested: Conditions,
    repeats: int,
    summaries: Sequence[ConfigSummary],
    simulate: Simulator,
) -> tuple[str, tuple[str, ...]]:
    """Run the sensitivity analysis; return its summary and the failed trials.

    Each variation simulates the same trials as the command would under its conditions,
    so that both name the same winner.
    """
    if not ranking.leaders(summaries):
        return "", ()
    results = {}
    failed: list[str] = []
    for variation in condition_studies.sensitivity_variants(requested):
        study = condition_studies.without_control(
            condition_studies.build_study(variation, repeats)
        )
        outcome = simulate(study)
        label = _describe_variation(requested, variation)
        results[label] = summaries_of(results_of(outcome, study))
        failed += failure_messages(outcome)
    return ranking.describe_sensitivity(summaries, results), tuple(failed)


def _describe_variation(requested: Conditions, other: Conditions) -> str:
    """Describe how the variation `other` differs from the requested conditions."""
    if other.gradient_time != requested.gradient_time:
        return f"a gradient time of {other.gradient_seconds:g} s"
    return f"one worker {other.slow:g} times slower" if other.slows else "no straggler"
