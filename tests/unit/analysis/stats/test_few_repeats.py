"""The test of a difference from three pairs, and its error rate."""

from math import atan, log, pi, sqrt

import numpy as np
import pytest
from dsgd_bench.analysis.stats.few_repeats import (
    LogRatios,
    judge_family,
    judge_ratios,
    pairs_needed,
    student_p,
)

from dsgd_bench.analysis.stats.speedup_interval import Significance

FASTER, SLOWER, OPEN = Significance


@pytest.mark.parametrize("t", [0.0, 0.5, 3.0, 40.0])
def test_the_p_value_has_the_closed_forms(t):
    x = t / sqrt(4 + t * t)
    assert student_p(t, 1) == pytest.approx(1 - 2 * atan(t) / pi)
    assert student_p(-t, 2) == pytest.approx(1 - t / sqrt(2 + t * t))
    assert student_p(t, 3) == pytest.approx(
        1 - 2 / pi * (atan(t / sqrt(3)) + sqrt(3) * t / (3 + t * t))
    )
    assert student_p(t, 4) == pytest.approx(1 - x * (3 - x * x) / 2)


@pytest.mark.parametrize(
    ("ratios", "options", "expected"),
    [
        ([1.10, 1.101, 1.102], {}, SLOWER),
        ([0.90, 0.901, 0.902], {}, FASTER),
        ([1.05, 1.10, 1.15], {}, OPEN),
        ([1.01, 1.01, 1.01], {}, OPEN),
        ([1.8, 3.0, 6.0], {}, SLOWER),
        ([0.3, 9.0, 9.0], {}, OPEN),
        ([9.0, 9.0], {}, OPEN),
        ([1.1], {"is_noisy": False}, SLOWER),
        ([1.1, 1.1, 1.1], {"tolerance": 0.05}, SLOWER),
        ([1.1, 1.1, 1.1], {"tolerance": 0.15}, OPEN),
        ([1.6, 3.0, 6.0], {"tolerance": 0.15}, OPEN),
    ],
)
def test_verdicts_among_fifteen_comparisons(ratios, options, expected):
    assert judge_ratios(list(map(log, ratios)), 15, **options) is expected


@pytest.mark.slow
@pytest.mark.parametrize("scatter", [0.03, 0.1])
def test_equal_machines_are_rarely_told_apart_however_often_one_looks(scatter):
    families = np.random.default_rng(0).normal(0, sqrt(2) * scatter, (1000, 4, 8))
    errors = sum(
        any(
            set(judge_family([LogRatios([logs[:count]]) for logs in family])) != {OPEN}
            for count in range(3, 9)
        )
        for family in families.tolist()
    )
    assert errors <= 0.05 * len(families)


def test_decided_comparisons_free_their_share_of_the_level():
    # With 2 degrees of freedom, t = 10 has p = 0.0099, and three pairs get 2.5 %.
    moderate = LogRatios([[0.2 + 0.02 * sqrt(3) * x for x in (-1, 0, 1)]])
    gross, equal = LogRatios([[1.0, 2.0, 3.0]]), LogRatios([[0.0] * 3])
    assert judge_family([moderate, equal, gross, gross])[0] is SLOWER
    assert judge_family([moderate, equal, equal, gross])[0] is OPEN


def test_the_recommended_repeats_decide():
    logs = [log(1.2) + x for x in (-0.03, 0.0, 0.03)]
    count = pairs_needed(logs, 15)
    assert judge_ratios(logs, 15) is OPEN
    assert judge_ratios((logs * count)[:count], 15) is SLOWER
    assert pairs_needed([0.01] * 3, 15) is None
    assert pairs_needed([0.3], 15) == 3
