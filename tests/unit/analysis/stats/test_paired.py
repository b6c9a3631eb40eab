"""Paired significance tests for runs that share their seeds."""

from itertools import product
from math import exp, inf

import numpy as np
import pytest

from dsgd_bench.analysis.stats.medians import CONFIDENCE, Estimate, ratio_of_medians
from dsgd_bench.analysis.stats.paired import (
    CensoredTime,
    PairedComparison,
    Significance,
    compare_pairs,
    estimate_difference,
    holm_significance,
    pairs_needed,
)

STUDIES = 2000

SHARED = NOISE = 0.1
"""Standard deviations of the log time: per seed and per run."""


def correlated_times(rng, runs, *, ratio=1.0):
    """Return times of two algorithms that share half of their variance."""
    seeds = rng.normal(0.0, SHARED, runs)
    first, second = np.exp(seeds + rng.normal(0.0, NOISE, (2, runs)))
    return first * ratio, second


def censored_pairs(first, second, end=inf):
    """Return the runs as pairs, with times above `end` censored."""
    return [
        (CensoredTime(min(a, end), a <= end), CensoredTime(min(b, end), b <= end))
        for a, b in zip(first.tolist(), second.tolist(), strict=True)
    ]


@pytest.mark.slow
@pytest.mark.parametrize("runs", [6, 7, 10, 20])
def test_interval_has_nominal_coverage(runs):
    rng, inside = np.random.default_rng(runs), 0
    for _ in range(STUDIES):
        result = compare_pairs(censored_pairs(*correlated_times(rng, runs, ratio=0.8)))
        inside += result.ratio.low <= 0.8 <= result.ratio.high
    # with 6 runs, the only available interval has 96.9 % coverage
    assert 0.935 < inside / STUDIES < (0.98 if runs == 6 else 0.97)


@pytest.mark.slow
def test_interval_keeps_its_coverage_with_censored_times():
    rng, inside, stopped = np.random.default_rng(3), 0, 0
    for _ in range(STUDIES):
        first, second = correlated_times(rng, 10, ratio=0.9)
        result = compare_pairs(censored_pairs(first, second, end=1.1))
        inside += result.ratio.low <= 0.9 <= result.ratio.high
        stopped += result.ratio.low == 0.0
    assert inside / STUDIES > CONFIDENCE - 0.015
    assert stopped > 0


@pytest.mark.exhaustive
def test_holm_correction_limits_the_family_wise_error_rate():
    rng, wrong = np.random.default_rng(5), 0
    for _ in range(STUDIES):
        seeds = rng.normal(0.0, SHARED, 12)
        second, *others = np.exp(seeds + rng.normal(0.0, NOISE, (21, 12)))
        significant = holm_significance(
            [compare_pairs(censored_pairs(first, second)) for first in others]
        )
        wrong += set(significant) != {Significance.INCONCLUSIVE}
    assert wrong / STUDIES < 1.0 - CONFIDENCE + 0.01


def test_pairing_narrows_the_interval():
    """In theory pairing scales the width by sqrt(1/2), and medians are wider still."""
    rng, widths = np.random.default_rng(7), []
    for _ in range(100):
        first, second = correlated_times(rng, 20)
        one = compare_pairs(censored_pairs(first, second)).ratio
        other = ratio_of_medians(first, second, resamples=500)
        widths.append((one.high - one.low) / (other.high - other.low))
    assert np.median(widths) < 0.65


@pytest.mark.parametrize("runs", [1, 2, 5, 6, 8])
def test_p_value_matches_the_exact_permutation_test(runs):
    """Under the null hypothesis, both signs of each log ratio are equally likely."""
    logs = np.random.default_rng(runs).normal(0.3, 0.5, runs)

    def chance(signed):
        return compare_pairs(
            [(CensoredTime(exp(value)), CensoredTime(1.0)) for value in signed]
        ).single_test_p

    all_signs = [np.array(signs) for signs in product((-1, 1), repeat=runs)]
    ranks = np.abs(logs).argsort().argsort() + 1
    middle = ranks.sum() / 2
    first = abs(ranks[logs > 0].sum() - middle)
    as_clear = sum(abs(ranks[s > 0].sum() - middle) >= first for s in all_signs)
    assert chance(logs) == pytest.approx(as_clear / 2**runs)


def test_single_pair_is_inconclusive_and_estimates_pairs_needed():
    result = compare_pairs([(CensoredTime(1.0), CensoredTime(2.0))])
    assert result.ratio.value == pytest.approx(0.5)
    assert result.ratio.confidence is None
    assert holm_significance([result]) == [Significance.INCONCLUSIVE]
    assert pairs_needed(result) == 6
    assert pairs_needed(result, comparisons=20) == 11


def test_recommended_number_of_pairs_has_enough_power():
    rng, significant = np.random.default_rng(11), 0
    number = pairs_needed(
        PairedComparison(Estimate(0.9, 0.8, 1.0, 6, 0.95), 0.1, 0.145)
    )
    for _ in range(200):
        logs = rng.normal(np.log(0.9), 0.145, number)
        result = compare_pairs(
            [(CensoredTime(exp(value)), CensoredTime(1.0)) for value in logs]
        )
        significant += holm_significance([result]) == [Significance.FASTER]
    assert number == 30  # 29 are needed, rounded up to the next interim analysis
    assert 0.7 < significant / 200 < 0.9


def test_equal_times_are_never_significant():
    same = compare_pairs([(CensoredTime(2.0), CensoredTime(2.0 + 1e-12))] * 12)
    assert same.ratio.value == 1.0
    assert same.single_test_p == 1.0
    assert holm_significance([same]) == [Significance.INCONCLUSIVE]
    assert pairs_needed(same) is None


def test_censored_time_is_only_a_lower_bound():
    late = [(CensoredTime(1.0, done=False), CensoredTime(3.0))] * 8
    result = compare_pairs([*late, (CensoredTime(4.0), CensoredTime(3.0))])
    assert result.ratio.value >= 1.0
    assert result.ratio.high == inf
    assert holm_significance([result]) == [
        Significance.INCONCLUSIVE
    ]  # the censored runs might have finished at 2
    result = compare_pairs([(CensoredTime(5.0, done=False), CensoredTime(3.0))] * 8)
    assert holm_significance([result]) == [Significance.SLOWER]


def test_uninformative_pairs_are_dropped():
    stopped = (CensoredTime(9.0, done=False), CensoredTime(9.0, done=False))
    timeless = (CensoredTime(0.0), CensoredTime(1.0))
    assert compare_pairs([stopped, timeless]) is None
    assert (
        compare_pairs(
            [stopped, timeless, (CensoredTime(1.0), CensoredTime(2.0))]
        ).ratio.count
        == 1
    )


def test_paired_difference_excludes_variation_between_seeds():
    rng = np.random.default_rng(13)
    seeds, apart = rng.normal(0.9, 0.2, 12), rng.normal(0.01, 0.002, 12)
    result = estimate_difference([*zip(seeds + apart, seeds, strict=True)])
    assert result.low < result.value < result.high
    assert result.value == pytest.approx(0.01, abs=0.002)
    assert result.high - result.low < 0.01  # excludes the variation between seeds
    assert estimate_difference([(0.9, 0.8)]).confidence is None
    assert estimate_difference([]) is None


def test_extreme_times_still_give_a_ratio():
    result = compare_pairs(
        [
            (CensoredTime(1e-300), CensoredTime(1e300)),
            (CensoredTime(1e300), CensoredTime(1e-300)),
        ]
        * 4
    )
    assert result.ratio.low < 1e-300
    assert result.ratio.high > 1e300
    assert pairs_needed(result) is None
