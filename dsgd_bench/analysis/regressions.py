"""Regression detection between two sets of runs of the same configurations.

Both sets use the same repeats and seeds, so times are compared in pairs. All
configurations are tested as one family of comparisons; see `pairs`.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from dsgd_bench.analysis.aggregation import (
    RunGroup,
    censored_time_to_target,
    missed_target,
    pair_by_repeat,
    seconds_per_epoch,
)
from dsgd_bench.analysis.metrics.run_record import RunMetrics, seconds_to_target
from dsgd_bench.analysis.stats.paired import (
    CensoredTime,
    PairedComparison,
    Significance,
    compare_pairs,
    holm_significance,
    pairs_needed,
)
from dsgd_bench.host.provenance_lookup import find_value

ConfigKey = tuple[str, str, str]
"""Key of comparable runs: the trial without repeat and seed, the fabric, and the link
bandwidths."""

_LINK_RATE = re.compile(r"\S+ \w*bit/s")


@dataclass(frozen=True)
class TimeChange:
    """Comparison of the earlier and later runs of one configuration.

    Attributes
    ----------
    before, after : RunGroup
        The earlier and the later runs.
    to_target : bool
        True if times to target are compared, False if times per epoch are.
    comparison : PairedComparison or None
        Ratio of later to earlier times; None if no pair of runs is comparable.
    significance : Significance
        Result of the significance test, corrected for the number of configurations.
    more_repeats : int or None
        Estimated number of additional repeats needed for significance; None if the
        result is already significant or no number of repeats would suffice.
    is_regression : bool
        Whether the configuration is significantly slower by more than the tolerance.
    """

    before: RunGroup
    after: RunGroup
    to_target: bool
    comparison: PairedComparison | None
    significance: Significance = Significance.INCONCLUSIVE
    more_repeats: int | None = None
    is_regression: bool = False


def group_by_config(runs: Iterable[RunMetrics]) -> dict[ConfigKey, RunGroup]:
    """Group runs by configuration, keeping only the latest run of each trial."""
    runs_by_config: dict[ConfigKey, dict[tuple[int, int], RunMetrics]] = {}
    for run in sorted(runs, key=start_time):
        runs_by_config.setdefault(config_key(run), {})[
            run.trial.repeat, run.trial.seed
        ] = run
    return {
        key: RunGroup(tuple(run for _, run in sorted(runs.items())))
        for key, runs in runs_by_config.items()
    }


def config_key(run: RunMetrics) -> ConfigKey:
    """Return the configuration key of a run, without names of studies or hosts."""
    rates = _LINK_RATE.findall(str(run.trial.factors.get("links", "")))
    return run.trial.config_id, run.fabric, ", ".join([*rates[:1], *sorted(rates[1:])])


def start_time(run: RunMetrics) -> str:
    """Return a run's start time, such as "2026-12-01T03:00:00Z"; empty if unknown."""
    return str(find_value(run.provenance, "time_utc") or "")


def compare_groups(
    pairs: Sequence[tuple[RunGroup, RunGroup]], tolerance: float = 0.0
) -> list[TimeChange]:
    """Compare (before, after) pairs of groups as one family of significance tests."""
    times = []  # the (after, before) times of every repeat that both groups have
    for before, after in pairs:
        to_target = _has_time_to_target(before, after)
        time = censored_time_to_target if to_target else seconds_per_epoch
        times.append(pair_by_repeat(after.runs, before.runs, time))
    comparisons = [compare_pairs(time_pairs) for time_pairs in times]
    scale = 1.0 / (1.0 + tolerance)
    discounted = [
        compare_pairs(
            [(_scale_time(later, scale), earlier) for later, earlier in time_pairs]
        )
        for time_pairs in times
    ]
    changes = [
        TimeChange(old, new, _has_time_to_target(old, new), comparison)
        for (old, new), comparison in zip(pairs, comparisons, strict=True)
    ]

    # Only the changes that have a paired comparison are tested.
    family = {index: paired for index, paired in enumerate(comparisons) if paired}
    results = holm_significance(list(family.values()))
    beyond_tolerance = holm_significance([paired for paired in discounted if paired])
    for (index, comparison), result, excess in zip(
        family.items(), results, beyond_tolerance, strict=True
    ):
        change = changes[index]
        is_inconclusive = result is Significance.INCONCLUSIVE
        needed = pairs_needed(comparison, len(family)) if is_inconclusive else None
        changes[index] = replace(
            change,
            significance=result,
            more_repeats=needed - comparison.ratio.count if needed else None,
            is_regression=excess is Significance.SLOWER and not _control_missed(change),
        )
    return changes


def _scale_time(time: CensoredTime, factor: float) -> CensoredTime:
    return CensoredTime(time.seconds * factor, time.done, time.resolution * factor)


def _control_missed(change: TimeChange) -> bool:
    """Return whether a control missed its target, which is not a regression."""
    facts = change.after.first.trial.facts
    is_control = facts is not None and facts.control
    return (
        is_control and change.to_target and any(map(missed_target, change.after.runs))
    )


def _has_time_to_target(before: RunGroup, after: RunGroup) -> bool:
    """Return whether any of the runs has a time to target."""
    return any(map(seconds_to_target, (*before.runs, *after.runs)))
