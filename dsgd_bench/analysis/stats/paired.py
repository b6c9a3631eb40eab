"""Paired comparison of two sets of runs, some of which may have missed the target.

A miss counts as `MISS_FACTOR` times its budget, and at least as long as the other run
of its pair. The interval is that of `speedup_interval`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, inf, log, sqrt
from statistics import fmean, stdev
from typing import NamedTuple

from dsgd_bench.analysis.stats.medians import CONFIDENCE, Estimate
from dsgd_bench.analysis.stats.speedup_interval import (
    NO_ALLOWANCE,
    Significance,
    compute_factor,
    estimate_speedup,
    t_quantile,
)
from dsgd_bench.spec.cell import MISS_FACTOR

ADVISED_PAIRS = (6, 10, 15, 20, 30, 50, 100)
"""The numbers of repeats that a report may advise."""

MAX_RATIO = 1e12
"""The limit of a ratio of two times, which only damaged traces exceed."""


class CensoredTime(NamedTuple):
    """The time of a run that is `done`, or else the time at which it gave up.

    That of a diverged run may be infinite.
    """

    seconds: float
    done: bool = True


@dataclass(frozen=True)
class PairedComparison:
    """The ratio of two times, estimated from paired runs.

    Attributes
    ----------
    ratio : Estimate
        The geometric mean of the first time over the second. Without an interval, its
        ends are those of the pairs. It has a `bound` if only the slower side missed.
    misses : (int, int)
        Number of the first and of the second runs that missed the target.
    pairs_needed : int or None
        Number of pairs with which this ratio and spread would be significant; None if
        they are already, or if none of `ADVISED_PAIRS` would do.
    """

    ratio: Estimate
    misses: tuple[int, int] = (0, 0)
    pairs_needed: int | None = None

    @property
    def significance(self) -> Significance:
        """Whether the first runs are faster or slower, or the interval includes 1."""
        if self.ratio.confidence and self.ratio.high < 1:
            return Significance.FASTER
        if self.ratio.confidence and self.ratio.low > 1:
            return Significance.SLOWER
        return Significance.INCONCLUSIVE


def compare_pairs(
    pairs: Sequence[tuple[CensoredTime, CensoredTime]],
    *,
    allowance: float = NO_ALLOWANCE,
    comparisons: int = 1,
    shared_error: float = 0.0,
) -> PairedComparison | None:
    """Compare the times of runs that share their seeds; None if no pair has a time.

    See `estimate_speedup` for the options.
    """
    pairs = [pair for pair in pairs if all(map(_is_valid, pair))]
    times = [run for pair in pairs for run in pair]
    if not any(run.done for run in times):
        return None
    longest = max(run.seconds for run in times if run.seconds < inf)
    ratios = [_divide(first, second, longest) for first, second in pairs]
    misses = sum(not x.done for x, _ in pairs), sum(not x.done for _, x in pairs)

    interval = estimate_speedup(
        ratios, allowance=allowance, comparisons=comparisons, shared_error=shared_error
    )
    value, count = interval.speedup, len(ratios)
    slower_misses, faster_misses = misses if value > 1 else reversed(misses)
    bound = value if slower_misses and not faster_misses else None
    if interval.factor < inf:
        ratio = Estimate(value, *interval.bounds, count, CONFIDENCE, bound)
    else:
        ratio = Estimate(value, min(ratios), max(ratios), count, None, bound)
    low, high = interval.bounds
    is_open = low <= 1 <= high
    needed = _count_needed_pairs(ratios, allowance, comparisons) if is_open else None
    return PairedComparison(ratio, misses, needed)


def _is_valid(run: CensoredTime) -> bool:
    return run.seconds > 0.0 and (run.seconds < inf or not run.done)


def _divide(first: CensoredTime, second: CensoredTime, longest: float) -> float:
    """Return the ratio of a pair; `longest` replaces an unknown budget."""
    own, other = (
        run.seconds if run.done else MISS_FACTOR * min(run.seconds, longest)
        for run in (first, second)
    )
    # A run is not faster merely because its budget ended early.
    least = 1 / MAX_RATIO if first.done else 1.0
    most = MAX_RATIO if second.done else 1.0
    return min(max(own / other, least), most)


def _count_needed_pairs(
    ratios: Sequence[float], allowance: float, comparisons: int
) -> int | None:
    logs = [log(ratio) for ratio in ratios]
    if len(logs) == 1:  # the spread is unknown
        return ADVISED_PAIRS[0]
    lead, spread = exp(abs(fmean(logs))), stdev(logs)
    for count in ADVISED_PAIRS:
        factor = compute_factor(spread / sqrt(count), count, allowance, comparisons)
        if count > len(logs) and factor < lead:
            return count
    return None


def estimate_difference(pairs: Sequence[tuple[float, float]]) -> Estimate | None:
    """Return the mean difference within pairs, with Student's interval."""
    differences = [first - second for first, second in pairs]
    if not differences:
        return None
    mean, count = fmean(differences), len(differences)
    if count == 1:
        return Estimate(mean, mean, mean, count, None)
    spread = sqrt(sum((x - mean) ** 2 for x in differences) / (count - 1))
    margin = t_quantile(count - 1) * spread / sqrt(count)
    return Estimate(mean, mean - margin, mean + margin, count, CONFIDENCE)
