"""Paired comparison of run times with the Wilcoxon signed-rank test.

Runs of different algorithms with the same repeat share their data, initial model,
gradient times and slowdowns. These effects cancel in the ratio of the two times, so
ratios are formed per pair. The test is exact for any symmetric distribution of the log
ratio, and that distribution is symmetric if the two algorithms are equally fast.
Significance follows the schedule of `alpha_spending`, and only the part of a
difference that exceeds the resolution of the times counts towards it.

Sources: M. Hollander, D. A. Wolfe, E. Chicken, *Nonparametric Statistical Methods*,
2014, chapter 3 (the test, and the Hodges-Lehmann estimate and interval from Walsh
averages); S. Holm, "A simple sequentially rejective multiple test procedure", 1979.

For a run that missed the target, the test assumes only that it would have reached the
target later if it exhausted its budget, and never if it diverged.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from math import exp, inf, isnan, log, nan
from statistics import NormalDist, median
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.analysis.stats.alpha_spending import (
    ALPHA,
    LOOK_SHARES,
    UNANIMOUS_SHARE,
    unanimous_pairs,
)
from dsgd_bench.analysis.stats.medians import CONFIDENCE, Estimate
from dsgd_bench.analysis.stats.speedup_interval import Significance as Significance  # noqa: PLC0414

Floats = NDArray[np.float64]

POWER = 0.8
"""Statistical power for which additional repeats are planned."""

RELATIVE_EFFICIENCY = 0.955
"""Efficiency of the signed-rank test relative to the t-test, for normal log ratios."""


MAX_LOG_RATIO = 700.0
"""Largest log ratio whose exponential safely fits a float; damaged traces exceed it."""

INFINITE_LOG_RATIO = 1e6
"""Sentinel for an infinite log ratio. Its mean with any finite one exceeds
`MAX_LOG_RATIO`, and its mean with its negative is 0 instead of NaN."""

LOG_RATIO_DIGITS = 9
"""Decimal places kept in log ratios, so that rounding errors do not break ties."""


class CensoredTime(NamedTuple):
    """The time of one run.

    Attributes
    ----------
    seconds : float
        Time at which the run finished, or a lower bound on it; infinity for a run that
        would never finish, such as one that diverged.
    done : bool
        False if the time is censored: the run ended before reaching its target.
    resolution : float
        Width in seconds of the interval that contains the true time.
    """

    seconds: float
    done: bool = True
    resolution: float = 0.0


@dataclass(frozen=True)
class PairedComparison:
    """Ratio of the times of two algorithms, estimated from paired runs.

    Attributes
    ----------
    ratio : Estimate
        Hodges-Lehmann estimate of the ratio of the times, below 1 where the first
        algorithm is faster. Censored times count as infinite, so the value and its
        bounds can be 0 or infinity.
    single_test_p : float
        Two-sided p-value of a single test of all pairs, ignoring the resolution.
    deviation : float
        Standard deviation of the log ratios; 0 for a single pair.
    p_value : float or None
        Two-sided sequential p-value, which decides significance; None means
        `single_test_p`.
    shift : float or None
        Magnitude of the log ratio that remains after allowing for the resolution and
        for censored times; None means the full magnitude.
    unanimous : bool
        Whether every pair shows the difference, by more than its resolution.
    below_resolution : bool
        Whether the estimated difference is smaller than the resolution of the times.
    """

    ratio: Estimate
    single_test_p: float
    deviation: float
    p_value: float | None = None
    shift: float | None = None
    unanimous: bool = True
    below_resolution: bool = False

    @property
    def sequential_p(self) -> float:
        """The p-value that remains valid when tests are repeated as runs are added."""
        return self.single_test_p if self.p_value is None else self.p_value


def compare_pairs(
    pairs: Sequence[tuple[CensoredTime, CensoredTime]],
) -> PairedComparison | None:
    """Compare the times of pairs of runs that share their seeds.

    A pair is dropped if both times are censored or one is zero. A censored time counts
    as infinite in the estimate. The interval and the p-values are valid however much
    longer the censored run would have taken.

    Parameters
    ----------
    pairs : sequence of (CensoredTime, CensoredTime)
        Times of the two algorithms in the same unit, in the order of the repeats.

    Returns
    -------
    PairedComparison or None
        None if no pair is left.
    """
    informative = [pair for pair in pairs if _is_informative(*pair)]
    if not informative:
        return None
    count = len(informative)
    logs = np.array(
        [_log_ratio(first.seconds, second.seconds) for first, second in informative]
    )
    first_censored = np.array([not first.done for first, _ in informative])
    second_censored = np.array([not second.done for _, second in informative])
    lower = np.where(second_censored, -INFINITE_LOG_RATIO, logs)
    upper = np.where(first_censored, INFINITE_LOG_RATIO, logs)
    censored_as_infinite = np.where(first_censored, INFINITE_LOG_RATIO, lower)
    lower_averages, averages, upper_averages = _walsh_averages(
        lower, censored_as_infinite, upper
    )
    if abs(_median(averages)) > MAX_LOG_RATIO >= abs(_median(censored_as_infinite)):
        # The Hodges-Lehmann estimate becomes infinite once 29 % of the pairs are
        # censored. Use the plain median, which tolerates up to 50 %.
        averages = censored_as_infinite
    ratio = _estimate_ratio(lower_averages, averages, upper_averages, count)
    # The signed-rank statistic is the number of Walsh averages on the minority side.
    statistic = min(
        int((upper_averages >= 0.0).sum()), int((lower_averages <= 0.0).sum())
    )
    single_test_p = min(2 * _signed_rank_p(count, statistic), 1.0)
    if ratio.value < 1.0:
        informative, logs = [(second, first) for first, second in informative], -logs
    margins = np.array([_margin(slow, fast) for slow, fast in informative])
    logs, capped = _clip_infinite(logs), _clip_infinite(margins)
    observed, shift = map(_median, _walsh_averages(logs, capped))
    return PairedComparison(
        ratio,
        single_test_p,
        deviation=float(np.std(logs, ddof=1)) if count > 1 else 0.0,
        p_value=1.0 if ratio.value == 1.0 else _sequential_p(margins),
        shift=max(shift, 0.0),
        unanimous=bool((margins > 0.0).all()),
        below_resolution=shift <= 0.0 < observed and 0.0 < ratio.value < inf,
    )


def _is_informative(first: CensoredTime, second: CensoredTime) -> bool:
    """Return whether a pair bounds the ratio of its times."""
    return (first.done or second.done) and all(
        run.seconds > 0.0 and (run.seconds < inf or not run.done)
        for run in (first, second)
    )


def _log_ratio(numerator: float, denominator: float) -> float:
    """Return the log ratio of two times, with `INFINITE_LOG_RATIO` for infinity."""
    if denominator == inf or not numerator > 0.0:
        return -INFINITE_LOG_RATIO
    if numerator == inf:
        return INFINITE_LOG_RATIO
    value = log(numerator) - log(denominator)
    return round(min(max(value, -MAX_LOG_RATIO), MAX_LOG_RATIO), LOG_RATIO_DIGITS)


def _margin(slow: CensoredTime, fast: CensoredTime) -> float:
    """Return the smallest log ratio of `slow` to `fast` that the two times allow."""
    if not fast.done:
        return -INFINITE_LOG_RATIO
    resolution = max(slow.resolution, fast.resolution)
    return _log_ratio(slow.seconds - resolution, fast.seconds)


def _clip_infinite(logs: Floats) -> Floats:
    """Clip infinite log ratios to the largest finite one, for planning repeats."""
    sizes = np.abs(logs)
    largest = float(sizes[sizes <= MAX_LOG_RATIO].max(initial=log(2.0)))
    return logs.clip(-largest, largest)


def _estimate_ratio(
    lower_averages: Floats, averages: Floats, upper_averages: Floats, count: int
) -> Estimate:
    """Return the estimate of a ratio from the Walsh averages of its logarithms."""
    middle, lowest, highest, confidence = _median_with_interval(
        lower_averages, averages, upper_averages, count
    )
    value, low, high = _safe_exp(middle), _safe_exp(lowest), _safe_exp(highest)
    if 0.0 < value < inf:
        low, high = min(low, value), max(high, value)
    bound = None
    if value in (0.0, inf):
        limit = _safe_exp(_median(lower_averages if value else upper_averages))
        bound = limit if 0.0 < limit < inf else None
    return Estimate(value, low, high, count, confidence, bound)


def _median(values: Floats) -> float:
    """Return ``np.median(values)``, whose overhead dominates for so few values."""
    ordered = np.sort(values).tolist()
    return nan if isnan(ordered[-1]) else float(median(ordered))


def _safe_exp(value: float) -> float:
    if abs(value) <= MAX_LOG_RATIO:
        return exp(value)
    return inf if value > 0.0 else 0.0


def _sequential_p(margins: Floats) -> float:
    """Return the sequential p-value of the test for positive margins.

    It is the smallest significance level that any interim test so far would meet.
    """
    agreeing = int(np.cumprod(margins > 0.0).sum())
    levels = [1.0, 2.0 ** (1 - agreeing) / UNANIMOUS_SHARE]
    for count, share in LOOK_SHARES.items():
        if count <= len(margins):
            i, j = _index_pairs(count)
            statistic = int((margins[i] + margins[j] <= 0.0).sum())
            levels.append(2.0 * _signed_rank_p(count, statistic) / share)
    return min(levels)


def estimate_difference(pairs: Sequence[tuple[float, float]]) -> Estimate | None:
    """Return the Hodges-Lehmann estimate of the difference within pairs."""
    if not pairs:
        return None
    (averages,) = _walsh_averages(np.array([first - second for first, second in pairs]))
    value, low, high, confidence = _median_with_interval(
        averages, averages, averages, len(pairs)
    )
    return Estimate(value, low, high, len(pairs), confidence)


def _median_with_interval(
    lower_averages: NDArray[np.float64],
    averages: NDArray[np.float64],
    upper_averages: NDArray[np.float64],
    count: int,
) -> tuple[float, float, float, float | None]:
    """Return the median of the Walsh averages, its interval, and the confidence level.

    With too few values, the bounds are the extremes and the level is None.
    """
    rank = _interval_rank(count, 1.0 - CONFIDENCE)
    low, high = (
        float(lower_averages[max(rank - 1, 0)]),
        float(upper_averages[-max(rank, 1)]),
    )
    return _median(averages), low, high, CONFIDENCE if rank else None


def holm_significance(comparisons: Sequence[PairedComparison]) -> list[Significance]:
    """Test each comparison for significance, with Holm's correction.

    The family-wise error rate is at most 5 %, regardless of the number of comparisons
    and of how often the test is repeated as runs are added.
    """
    results = [Significance.INCONCLUSIVE] * len(comparisons)
    order = sorted(range(len(comparisons)), key=lambda i: comparisons[i].sequential_p)
    for remaining, index in zip(range(len(order), 0, -1), order, strict=True):
        comparison = comparisons[index]
        if comparison.sequential_p * remaining > ALPHA:
            break
        results[index] = (
            Significance.FASTER if comparison.ratio.value < 1.0 else Significance.SLOWER
        )
    return results


def pairs_needed(comparison: PairedComparison, comparisons: int = 1) -> int | None:
    """Estimate the number of pairs needed to detect the currently observed difference.

    Returns
    -------
    int or None
        The number of pairs at the next scheduled test that has enough power. None if
        no test up to the last look has, or if the difference is below the
        resolution of the times.
    """
    count, first_look = comparison.ratio.count, min_pairs(comparisons)
    shift = (
        abs(log(comparison.ratio.value))
        if comparison.shift is None
        else comparison.shift
    )
    if not shift:
        # A few noisy pairs are too little evidence to give up.
        return (
            first_look if count < first_look and comparison.ratio.value != 1.0 else None
        )
    normal = NormalDist()
    agreement = (
        normal.cdf(shift / comparison.deviation) if comparison.deviation else 1.0
    )
    if (
        count < first_look
        and comparison.unanimous
        and agreement ** (first_look - count) >= POWER
    ):
        return first_look
    for pairs, share in LOOK_SHARES.items():
        level = ALPHA * share / comparisons
        z_sum = normal.inv_cdf(1.0 - level / 2.0) + normal.inv_cdf(POWER)
        needed = (z_sum * comparison.deviation / shift) ** 2 / RELATIVE_EFFICIENCY
        if pairs > count and pairs >= needed and 2.0 ** (1 - pairs) <= level:
            return pairs
    return first_look if count < first_look else None


def min_pairs(comparisons: int = 1) -> int:
    """Return the minimum number of pairs at which any difference can be significant.

    Parameters
    ----------
    comparisons : int
        Number of comparisons in the test family.
    """
    return unanimous_pairs(comparisons)


def _walsh_averages(*rows: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the Walsh averages of each row: ``(x[i] + x[j]) / 2`` for all i <= j.

    The result has shape (rows, pairs), and each row is sorted in ascending order.
    """
    values = np.array(rows)
    i, j = _index_pairs(values.shape[1])
    return np.sort((values.take(i, axis=1) + values.take(j, axis=1)) / 2.0, axis=1)


@cache
def _index_pairs(count: int) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    i, j = np.triu_indices(count)
    return i, j


@cache
def _signed_rank_cdf(count: int) -> NDArray[np.float64]:
    """Return the null CDF of the signed-rank statistic at 0, 1, 2, ...

    Each of the ranks 1 to `count` is in the sum with probability 1/2.
    """
    density = np.ones(1)
    for rank in range(1, count + 1):
        longer = np.zeros(density.size + rank)
        longer[: density.size] += density / 2.0
        longer[rank:] += density / 2.0
        density = longer
    return np.cumsum(density)


def _signed_rank_p(count: int, total: int) -> float:
    """Return the null probability that the signed-rank statistic is at most `total`."""
    return float(_signed_rank_cdf(count)[total])


@cache
def _interval_rank(count: int, level: float) -> int:
    """Return the rank, from either end, of the Walsh averages that bound the interval.

    Ranks start at 1. The result is 0 if there are too few values for an interval.
    """
    return int(np.searchsorted(_signed_rank_cdf(count), level / 2.0, side="right"))
