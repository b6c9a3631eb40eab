"""The interval of a ratio of paired times, and the way in which misses count."""

import math
from math import exp, hypot, inf, log

import pytest

from dsgd_bench.analysis.stats.paired import (
    CensoredTime,
    compare_pairs,
    estimate_difference,
)
from dsgd_bench.analysis.stats.speedup_interval import Significance, t_quantile


def compare(*ratios, **options):
    pairs = [(CensoredTime(3 * ratio), CensoredTime(3.0)) for ratio in ratios]
    return compare_pairs(pairs, **options)


@pytest.mark.parametrize("allowance", [1.0, 1.1])
@pytest.mark.parametrize(("comparisons", "quantile"), [(1, 2.571), (5, 4.032)])
def test_the_interval_is_students_with_the_allowance(allowance, comparisons, quantile):
    """The quantiles of 5 degrees of freedom are those of 97.5 % and 99.5 %."""
    ratios = [2 * exp(0.1), 2 * exp(-0.1)] * 3
    ratio = compare(*ratios, allowance=allowance, comparisons=comparisons).ratio
    factor = exp(hypot(quantile * 0.1 / 5**0.5, log(allowance)))
    assert (ratio.value, ratio.low, ratio.high) == pytest.approx(
        (2, 2 / factor, 2 * factor), rel=1e-4
    )


@pytest.mark.parametrize(
    ("ratios", "significance"),
    [
        ([0.01], Significance.INCONCLUSIVE),
        ([1.0] * 3, Significance.INCONCLUSIVE),
        ([1 + 1e-15] * 3, Significance.INCONCLUSIVE),
        ([1.001] * 2, Significance.SLOWER),
        ([0.5, 0.51, 0.52], Significance.FASTER),
    ],
)
def test_a_difference_is_significant_if_the_interval_excludes_1(ratios, significance):
    assert compare(*ratios).significance is significance


@pytest.mark.parametrize(
    ("budget", "other", "ratio"),
    [
        (10.0, CensoredTime(4.0), 3.0),
        (1.0, CensoredTime(4.0), 1.0),
        (inf, CensoredTime(4.0), 1.2),
        (10.0, CensoredTime(4.0, done=False), 1.0),
    ],
)
def test_a_miss_counts_by_its_budget_and_is_never_faster(budget, other, ratio):
    even = CensoredTime(1.0), CensoredTime(1.0)
    comparison = compare_pairs([(CensoredTime(budget, done=False), other), even])
    assert comparison.ratio.value == pytest.approx(ratio**0.5)
    assert comparison.misses == (1, not other.done)


def test_misses_and_zero_times_alone_give_no_ratio():
    missed = CensoredTime(1.0, done=False)
    assert compare_pairs([(missed, missed), (CensoredTime(0.0), missed)]) is None


@pytest.mark.parametrize(
    ("ratios", "needed"), [([1.3], 6), ([1.0, 1.7] * 2, 10), ([1.05, 1.1], None)]
)
def test_the_needed_pairs_would_exclude_1_with_the_same_spread(ratios, needed):
    assert compare(*ratios, allowance=1.1).pairs_needed == needed


def test_a_difference_has_students_interval():
    difference = estimate_difference([(3.0, 1.0), (5.0, 1.0)])
    assert (difference.value, difference.high) == pytest.approx((3, 15.706), rel=1e-4)


def test_t_quantile_has_its_closed_forms():
    assert t_quantile(1) == pytest.approx(math.tan(0.95 * math.pi / 2), rel=1e-4)
    assert t_quantile(2) == pytest.approx(0.95 * (2 / (1 - 0.95**2)) ** 0.5, rel=1e-4)
    assert t_quantile(5000) == pytest.approx(1.96, abs=2e-3)
