"""Sequential testing: extra repeats until comparisons are statistically significant."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from msgspec import structs

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.outcomes import StudyOutcome

if TYPE_CHECKING:  # most runs add no repeats, and ranks then need no analysis
    from dsgd_bench.analysis.aggregation import RunGroup
    from dsgd_bench.analysis.comparison import ConfigSummary
    from dsgd_bench.analysis.metrics.run_record import RunMetrics

UNCAPPED_REPEATS = 10
"""Number of repeats up to which the estimated need is added in full. Beyond it, a round
at most doubles the repeats, because an estimate from few runs is unreliable."""


def run_until_significant(
    study: Study,
    run: Callable[[Study], StudyOutcome],
    max_repeats: int | None,
    broadcast: Callable[[Callable[[], Study | None]], Study | None] = lambda ask: ask(),
    *,
    confirm: bool = False,
) -> tuple[StudyOutcome, Study]:
    """Run a study, then add repeats while comparisons are inconclusive.

    No repeats are added once a trial has failed, was stopped, or is being run by
    another process.

    Parameters
    ----------
    study : Study
        The initial study.
    run : callable
        Function that runs a study.
    max_repeats : int or None
        Maximum number of repeats per configuration. None adds no repeats.
    broadcast : callable
        Function that calls its argument on one rank and broadcasts the result.
    confirm : bool
        Whether to add the one round of `confirming_trials`.

    Returns
    -------
    (StudyOutcome, Study)
        The outcome of all trials, and the study including the added trials.
    """
    if confirm:
        check_confirmable(study)
    outcome = run(study)
    if confirm and (added := broadcast(partial(_confirming_round, study, outcome))):
        outcome = _merge_outcomes(outcome, run(added))
        study = structs.replace(study, trials=(*study.trials, *added.trials))
    while max_repeats and not (outcome.failed or outcome.stopped or outcome.locked):
        added = broadcast(partial(_next_round, study, outcome, max_repeats))
        if added is None:
            break
        outcome = _merge_outcomes(outcome, run(added))
        study = structs.replace(study, trials=(*study.trials, *added.trials))
    return outcome, study


def check_confirmable(study: Study) -> None:
    """Raise a `ConfigError` if ``--confirm`` does not apply to a study."""
    if any(trial.benchmark for trial in study.trials):
        raise ConfigError(
            "--confirm does not apply to a benchmark, which checks its advice by "
            "itself: remove the option"
        )


def _confirming_round(study: Study, outcome: StudyOutcome) -> Study | None:
    """Return the confirming trials; of several processes, the last to end gets them."""
    from dsgd_bench.api.confirming_trials import can_choose, plan_confirmation

    if outcome.failed or outcome.stopped or not can_choose(study, outcome.folder):
        printing.print_stderr("no lead is confirmed until all trials have finished")
        return None
    trials = plan_confirmation(study, outcome.folder)
    return structs.replace(study, trials=tuple(trials)) if trials else None


def _merge_outcomes(first: StudyOutcome, later: StudyOutcome) -> StudyOutcome:
    """Merge the outcomes of two consecutive runs."""
    return replace(
        first,
        finished=first.finished + later.finished,
        skipped=first.skipped + later.skipped,
        locked=first.locked + later.locked,
        confirmations=first.confirmations + later.confirmations,
        failed=later.failed,
        stopped=later.stopped,
    )


def _next_round(study: Study, outcome: StudyOutcome, max_repeats: int) -> Study | None:
    """Return and announce the next round of repeats; None if there is none."""
    from dsgd_bench.analysis.aggregation import group_runs
    from dsgd_bench.analysis.comparison import compare_configs
    from dsgd_bench.api.confirming_trials import read_runs

    runs = read_runs(study, outcome.folder)
    summaries = compare_configs(group_runs(_requested_runs(runs, study.trials)))
    trials = tuple(additional_trials(study.trials, summaries, max_repeats))
    if not trials:
        return None
    inconclusive = ", ".join(
        dict.fromkeys(
            summary.algorithm for summary in summaries if summary.more_repeats
        )
    )
    printing.print_stderr(
        f"inconclusive so far: {inconclusive}; adding {len(trials)} trials"
    )
    return structs.replace(study, trials=trials)


def _requested_runs(
    runs: Sequence["RunMetrics"], trials: Sequence[Trial]
) -> list["RunMetrics"]:
    """Return `runs` without the repeats that the study has not requested yet.

    The folder may hold repeats added by an earlier, possibly killed, command. Ignoring
    them until they are requested makes every command take the same decisions and end
    with the same trials. Finished trials are skipped as usual.
    """
    ids = {trial_id(trial) for trial in trials}
    config_ids = {run.trial.config_id for run in runs if run.trial.id in ids}
    return [
        run
        for run in runs
        if run.trial.id in ids or run.trial.config_id not in config_ids
    ]


def additional_trials(
    trials: Sequence[Trial], summaries: Sequence["ConfigSummary"], max_repeats: int
) -> Iterator[Trial]:
    """Yield more repeats of configurations whose comparison is still inconclusive.

    The reference configuration gets as many repeats, because runs are paired by seed.
    None are added for the control, or for a difference that is below the resolution or
    too small for 1,000 repeats to detect.

    Parameters
    ----------
    trials : sequence of Trial
        The study's trials. Configurations that have none of them are ignored.
    summaries : sequence of ConfigSummary
        Summaries and comparisons of the configurations so far.
    max_repeats : int
        Maximum number of repeats per configuration.
    """
    trials_by_id = {trial_id(trial): trial for trial in trials}
    repeats_by_config: dict[str, tuple[RunGroup, int]] = {}
    for summary in summaries:
        if (
            summary.relative_to_reference is None
            or summary.reference is None
            or not summary.more_repeats
        ):
            continue
        # Repeats in which both missed the target form no pair, but were run.
        current = min(len(summary.group.runs), len(summary.reference.runs))
        repeats = min(
            current + summary.more_repeats,
            max(2 * current, UNCAPPED_REPEATS),
            max_repeats,
        )
        for group in (summary.group, summary.reference):
            first = group.first.trial.id
            _, planned = repeats_by_config.get(first, (group, 0))
            repeats_by_config[first] = group, max(repeats, planned)
    for first, (group, repeats) in repeats_by_config.items():
        if (trial := trials_by_id.get(first)) is not None:
            done = {run.trial.repeat for run in group.runs}
            seed = trial.seed - trial.repeat
            for repeat in sorted(set(range(repeats)) - done):
                yield structs.replace(trial, repeat=repeat, seed=seed + repeat)
