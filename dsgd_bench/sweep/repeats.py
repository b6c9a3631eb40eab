"""``--until-significant``: further repeats while a comparison is inconclusive."""

from collections.abc import Iterator, Sequence

from msgspec import structs

from dsgd_bench.analysis.aggregation import RunGroup, group_runs
from dsgd_bench.analysis.comparison import ConfigSummary, compare_configs
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.trial import Trial
from dsgd_bench.sweep.stages import Batch, Stage

UNCAPPED_REPEATS = 10
"""Number of repeats up to which the estimated need is added in full. Beyond it, a round
at most doubles the repeats, because an estimate from few runs is unreliable."""


def repeat_until_significant(table: Batch, max_repeats: int) -> Stage[Batch]:
    """Run a batch of the answer, and return it with all repeats that it needs."""
    while True:
        runs = yield table
        summaries = compare_configs(group_runs([x.metrics for x in runs if x.metrics]))
        added = list(additional_trials(table.trials, summaries, max_repeats))
        if not added:
            return table._replace(notes=())
        names = dict.fromkeys(x.algorithm for x in summaries if x.more_repeats)
        note = f"inconclusive so far: {', '.join(names)}; adding {len(added)} trials"
        table = table._replace(trials=[*table.trials, *added], notes=[note])


def additional_trials(
    trials: Sequence[Trial], summaries: Sequence[ConfigSummary], max_repeats: int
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
