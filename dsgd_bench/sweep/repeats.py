"""``--until-significant``: further repeats while the interval of a speedup is wide.

Like the race, it stops on the interval's width, and never on its position.
"""

import math
from collections.abc import Iterator, Sequence

from msgspec import structs

from dsgd_bench.analysis.aggregation import RunGroup, group_runs
from dsgd_bench.analysis.comparison import ConfigSummary, compare_configs
from dsgd_bench.analysis.decision.ranking import decide_conditions
from dsgd_bench.analysis.decision.result import Basis
from dsgd_bench.analysis.stats.speedup_interval import MIN_SEEDS, PRECISION
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.trial import Trial
from dsgd_bench.sweep.stages import Batch, Stage

GROWTH = 1.5
"""The factor by which a round multiplies the repeats."""


def repeat_until_significant(table: Batch, max_repeats: int) -> Stage[Batch]:
    """Run a batch of the answer, and return it with all repeats that it needs."""
    while True:
        runs = yield table
        summaries = compare_configs(group_runs([x.metrics for x in runs if x.metrics]))
        added = list(additional_trials(table.trials, summaries, max_repeats))
        if not added:
            return table._replace(notes=())
        names = ", ".join(dict.fromkeys(trial.algorithm.kind for trial in added))
        note = f"wide intervals so far: {names}; adding {len(added)} trials"
        table = table._replace(trials=[*table.trials, *added], notes=[note])


def additional_trials(
    trials: Sequence[Trial], summaries: Sequence[ConfigSummary], max_repeats: int
) -> Iterator[Trial]:
    """Yield more repeats, up to `max_repeats`, for both rows of each wide interval.

    Configurations that have none of the study's `trials` are ignored.
    """
    trials_by_id = {trial_id(trial): trial for trial in trials}
    repeats_by_config: dict[str, tuple[RunGroup, int]] = {}
    for pair in _list_imprecise_pairs(summaries):
        current = min(len(group.runs) for group in pair)
        repeats = min(max(math.ceil(GROWTH * current), MIN_SEEDS), max_repeats)
        for group in pair:
            first = group.first.trial.id
            _, planned = repeats_by_config.get(first, (group, 0))
            repeats_by_config[first] = group, max(repeats, planned)
    for first, (group, repeats) in repeats_by_config.items():
        if (trial := trials_by_id.get(first)) is not None:
            done = {run.trial.repeat for run in group.runs}
            seed = trial.seed - trial.repeat
            for repeat in sorted(set(range(repeats)) - done):
                yield structs.replace(trial, repeat=repeat, seed=seed + repeat)


def _list_imprecise_pairs(
    summaries: Sequence[ConfigSummary],
) -> Iterator[tuple[RunGroup, RunGroup]]:
    """Yield each such row with its reference, and the two rows of each such result."""
    for row in summaries:
        ratio = row.relative_to_reference
        if ratio and row.reference and not row.is_control:
            interval = (ratio.low, ratio.high) if ratio.confidence else None
            if _is_imprecise(interval, ratio.count):
                yield row.group, row.reference
    for verdict in decide_conditions(summaries):
        result = verdict.result
        is_repeatable = result.speedup and result.basis is not Basis.RACE
        if is_repeatable and result.rival and result.baseline:
            runs = len(result.rival.group.seeds & result.baseline.group.seeds)
            if _is_imprecise(result.interval, runs):
                yield result.rival.group, result.baseline.group


def _is_imprecise(interval: tuple[float, float] | None, seeds: int) -> bool:
    if interval is None or seeds < MIN_SEEDS:
        return True
    low, high = interval
    return high / low > PRECISION**2
