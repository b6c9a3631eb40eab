"""Paired comparison of run times with the Wilcoxon signed-rank test.

Runs of different algorithms with the same repeat share their data, initial model,
gradient times and slowdowns. These effects cancel in the ratio of the two times, so
ratios are formed per pair. The test is exact for any symmetric distribution of the log
ratio, and that distribution is symmetric if the two algorithms are equally fast.
Significance follows the alpha-spending schedule of `sequential`, and only the part of a
difference that exceeds the resolution of the times counts towards it.

Sources: M. Hollander, D. A. Wolfe, E. Chicken, *Nonparametric Statistical Methods*,
2014, chapter 3 (the test, and the Hodges-Lehmann estimate and interval from Walsh
averages); S. Holm, "A simple sequentially rejective multiple test procedure", 1979.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from functools import cache
from math import exp, inf, log
from statistics import NormalDist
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

Floats = NDArray[np.float64]

POWER = 0.8
"""Statistical power for which additional repeats are planned."""

EFFICIENCY = 0.955
"""Efficiency of the signed-rank test relative to the t-test, for normal log ratios."""


MOST = max(LOOK_SHARES)
"""Largest number of pairs that is ever recommended or run."""

STEEPEST = 700.0
"""Largest log ratio whose exponential safely fits a float; damaged traces exceed it."""

NEVER = 1e6
"""Sentinel for an infinite log ratio. Its mean with any finite one exceeds `STEEPEST`,
and its mean with its negative is 0 instead of NaN."""

DIGITS = 9
"""Decimal places kept in log ratios, so that rounding errors do not break ties."""


class Time(NamedTuple):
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


class Told(Enum):
    """Result of a significance test between two algorithms.

    The values are written to the ``told`` column of CSV and JSON files, which scripts
    parse. Text for people uses `label`.
    """

    FASTER = "faster"
    SLOWER = "slower"
    OPEN = "cannot be told yet"

    @property
    def label(self) -> str:
        """The result for display: "faster", "slower" or "inconclusive"."""
        return "inconclusive" if self is Told.OPEN else self.value


@dataclass(frozen=True)
class Paired:
    """Ratio of the times of two algorithms, estimated from paired runs.

    Attributes
    ----------
    ratio : Estimate
        Hodges-Lehmann estimate of the ratio of the times, below 1 where the first
        algorithm is faster. Censored times count as infinite, so the value and its
        bounds can be 0 or infinity.
    chance : float
        Two-sided p-value of a single test of all pairs, ignoring the resolution.
    deviation : float
        Standard deviation of the log ratios; 0 for a single pair.
    p_value : float or None
        Two-sided sequential p-value, which decides significance; None means `chance`.
    shift : float or None
        Magnitude of the log ratio that remains after allowing for the resolution and
        for censored times; None means the full magnitude.
    unanimous : bool
        Whether every pair shows the difference, by more than its resolution.
    below_resolution : bool
        Whether the estimated difference is smaller than the resolution of the times.
    """

    ratio: Estimate
    chance: float
    deviation: float
    p_value: float | None = None
    shift: float | None = None
    unanimous: bool = True
    below_resolution: bool = False

    @property
    def sequential_p(self) -> float:
        """The p-value that remains valid when tests are repeated as runs are added."""
        return self.chance if self.p_value is None else self.p_value


def paired(pairs: Sequence[tuple[Time, Time]]) -> Paired | None:
    """Compare the times of pairs of runs that share their seeds.

    A pair is dropped if both times are censored or one is zero. A censored time counts
    as infinite in the estimate. The interval and the p-values are valid however much
    longer the censored run would have taken.

    Parameters
    ----------
    pairs : sequence of (Time, Time)
        Times of the two algorithms in the same unit, in the order of the repeats.

    Returns
    -------
    Paired or None
        None if no pair is left.
    """
    known = [pair for pair in pairs if _is_informative(*pair)]
    if not known:
        return None
    count = len(known)
    logs = np.array([_log_ratio(one.seconds, other.seconds) for one, other in known])
    late = np.array([not one.done for one, _ in known])
    ahead = np.array([not other.done for _, other in known])
    lower, upper = np.where(ahead, -NEVER, logs), np.where(late, NEVER, logs)
    counted = np.where(late, NEVER, lower)
    least, typical, most = _averages(lower, counted, upper)
    if abs(np.median(typical)) > STEEPEST >= abs(np.median(counted)):
        # The Hodges-Lehmann estimate becomes infinite once 29 % of the pairs are
        # censored. Use the plain median, which tolerates up to 50 %.
        typical = counted
    ratio = _ratio(least, typical, most, count)
    # The signed-rank statistic is the number of Walsh averages on the minority side.
    against = min(int((most >= 0.0).sum()), int((least <= 0.0).sum()))
    chance = min(2 * _chance(count, against), 1.0)
    if ratio.value < 1.0:
        known, logs = [(other, one) for one, other in known], -logs
    margins = np.array([_margin(slow, fast) for slow, fast in known])
    logs, capped = _capped(logs), _capped(margins)
    observed, shift = map(float, np.median(_averages(logs, capped), axis=1))
    return Paired(
        ratio,
        chance,
        deviation=float(np.std(logs, ddof=1)) if count > 1 else 0.0,
        p_value=1.0 if ratio.value == 1.0 else _sequential_p(margins),
        shift=max(shift, 0.0),
        unanimous=bool((margins > 0.0).all()),
        below_resolution=shift <= 0.0 < observed and 0.0 < ratio.value < inf,
    )


def _is_informative(one: Time, other: Time) -> bool:
    """Return whether a pair bounds the ratio of its times."""
    return (one.done or other.done) and all(
        run.seconds > 0.0 and (run.seconds < inf or not run.done)
        for run in (one, other)
    )


def _log_ratio(numerator: float, denominator: float) -> float:
    """Return the logarithm of a ratio of times, with `NEVER` for infinity."""
    if denominator == inf or not numerator > 0.0:
        return -NEVER
    if numerator == inf:
        return NEVER
    value = log(numerator) - log(denominator)
    return round(min(max(value, -STEEPEST), STEEPEST), DIGITS)


def _margin(slow: Time, fast: Time) -> float:
    """Return the smallest log ratio of `slow` to `fast` that the two times allow."""
    if not fast.done:
        return -NEVER
    resolution = max(slow.resolution, fast.resolution)
    return _log_ratio(slow.seconds - resolution, fast.seconds)


def _capped(logs: Floats) -> Floats:
    """Clip infinite log ratios to the largest finite one, for planning repeats."""
    sizes = np.abs(logs)
    largest = float(sizes[sizes <= STEEPEST].max(initial=log(2.0)))
    return logs.clip(-largest, largest)


def _ratio(least: Floats, typical: Floats, most: Floats, count: int) -> Estimate:
    """Return the estimate of a ratio from the Walsh averages of its logarithms."""
    middle, lowest, highest, confidence = _bounded(least, typical, most, count)
    value, low, high = _exp(middle), _exp(lowest), _exp(highest)
    if 0.0 < value < inf:
        low, high = min(low, value), max(high, value)
    bound = None
    if value in (0.0, inf):
        limit = _exp(float(np.median(least if value else most)))
        bound = limit if 0.0 < limit < inf else None
    return Estimate(value, low, high, count, confidence, bound)


def _exp(value: float) -> float:
    if abs(value) <= STEEPEST:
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
            one, other = _all_pairs(count)
            against = int((margins[one] + margins[other] <= 0.0).sum())
            levels.append(2.0 * _chance(count, against) / share)
    return min(levels)


def difference(pairs: Sequence[tuple[float, float]]) -> Estimate | None:
    """Return the Hodges-Lehmann estimate of the difference within pairs."""
    if not pairs:
        return None
    (apart,) = _averages(np.array([one - other for one, other in pairs]))
    value, low, high, confidence = _bounded(apart, apart, apart, len(pairs))
    return Estimate(value, low, high, len(pairs), confidence)


def _bounded(
    least: NDArray[np.float64],
    typical: NDArray[np.float64],
    most: NDArray[np.float64],
    count: int,
) -> tuple[float, float, float, float | None]:
    """Return the median of the Walsh averages, its interval, and the confidence level.

    With too few values, the bounds are the extremes and the level is None.
    """
    outside = _outside(count, 1.0 - CONFIDENCE)
    low, high = float(least[max(outside - 1, 0)]), float(most[-max(outside, 1)])
    return float(np.median(typical)), low, high, CONFIDENCE if outside else None


def tell(comparisons: Sequence[Paired]) -> list[Told]:
    """Test each comparison for significance, with Holm's correction.

    The family-wise error rate is at most 5 %, regardless of the number of comparisons
    and of how often the test is repeated as runs are added.
    """
    found = [Told.OPEN] * len(comparisons)
    order = sorted(range(len(comparisons)), key=lambda i: comparisons[i].sequential_p)
    for left, place in zip(range(len(order), 0, -1), order, strict=True):
        one = comparisons[place]
        if one.sequential_p * left > ALPHA:
            break
        found[place] = Told.FASTER if one.ratio.value < 1.0 else Told.SLOWER
    return found


def wanted(one: Paired, comparisons: int = 1) -> int | None:
    """Estimate the number of pairs needed to detect the currently observed difference.

    Parameters
    ----------
    one : Paired
        The comparison so far.
    comparisons : int
        Number of comparisons in the test family.

    Returns
    -------
    int or None
        The number of pairs at the next scheduled test that has enough power. None if
        no test up to `MOST` pairs has, or if the difference is below the resolution of
        the times.
    """
    count, first = one.ratio.count, fewest(comparisons)
    shift = abs(log(one.ratio.value)) if one.shift is None else one.shift
    if not shift:
        # A few noisy pairs are too little evidence to give up.
        return first if count < first and one.ratio.value != 1.0 else None
    normal = NormalDist()
    agreement = normal.cdf(shift / one.deviation) if one.deviation else 1.0
    if count < first and one.unanimous and agreement ** (first - count) >= POWER:
        return first
    for pairs, share in LOOK_SHARES.items():
        level = ALPHA * share / comparisons
        clear = normal.inv_cdf(1.0 - level / 2.0) + normal.inv_cdf(POWER)
        needed = (clear * one.deviation / shift) ** 2 / EFFICIENCY
        if pairs > count and pairs >= needed and 2.0 ** (1 - pairs) <= level:
            return pairs
    return first if count < first else None


def fewest(comparisons: int = 1) -> int:
    """Return the minimum number of pairs at which any difference can be significant.

    Parameters
    ----------
    comparisons : int
        Number of comparisons in the test family.
    """
    return unanimous_pairs(comparisons)


def _averages(*rows: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the Walsh averages of each row: ``(x[i] + x[j]) / 2`` for all i <= j.

    The result has shape (rows, pairs), and each row is sorted in ascending order.
    """
    values = np.stack(rows)
    one, other = _all_pairs(values.shape[1])
    return np.sort((values[:, one] + values[:, other]) / 2.0, axis=1)


@cache
def _all_pairs(count: int) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    one, other = np.triu_indices(count)
    return one, other


@cache
def _rank_sums(count: int) -> NDArray[np.float64]:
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


def _chance(count: int, total: int) -> float:
    """Return the null probability that the signed-rank statistic is at most `total`."""
    return float(_rank_sums(count)[total])


def _outside(count: int, level: float) -> int:
    """Return the rank, from either end, of the Walsh averages that bound the interval.

    Ranks start at 1. The result is 0 if there are too few values for an interval.
    """
    return int(np.searchsorted(_rank_sums(count), level / 2.0, side="right"))
