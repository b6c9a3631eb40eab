"""Inverse interpolation against closed forms, and the coverage of its interval."""

import math

import numpy as np
import pytest

from dsgd_bench.analysis.stats.speedup_interval import t_quantile
from dsgd_bench.tools.sample_factors.calibration import first_crossing

POSITIONS = 2.0 ** (np.arange(-8, 3) / 2)
CURVE = -np.log(POSITIONS)


def test_interval_on_a_straight_line_is_the_t_interval():
    values = np.array([0.9, 1.0, 1.1])
    found = first_crossing(POSITIONS, [CURVE] * 3, values)
    margin = t_quantile(2) * 0.1 / math.sqrt(3)
    expected = np.exp([-1, -1 - margin, -1 + margin])
    assert (found.value, found.low, found.high) == pytest.approx(expected, rel=2e-3)


def test_shift_that_a_seed_gives_to_both_cancels():
    shifts = np.array([-5.0, 0.0, 7.0])
    found = first_crossing(POSITIONS, CURVE + shifts[:, None], 1 + shifts)
    assert (found.low, found.high) == pytest.approx([math.exp(-1)] * 2, rel=2e-3)


@pytest.mark.parametrize(
    ("value", "expected"),
    [(9.0, (0, 0, POSITIONS[0])), (-9.0, (math.inf, POSITIONS[-1], math.inf))],
)
def test_curve_is_not_extrapolated(value, expected):
    found = first_crossing(POSITIONS, [CURVE] * 3, [value] * 3)
    assert (found.value, found.low, found.high) == pytest.approx(expected)


@pytest.mark.parametrize(
    ("curve_noise", "value_noise"), [(0.05, 0.0), (0.0, 0.05), (0.1, 0.1)]
)
def test_interval_covers_the_truth_whichever_side_is_noisy(curve_noise, value_noise):
    generator, covered = np.random.default_rng(0), 0
    for _ in range(300):
        curves = CURVE + curve_noise * generator.standard_normal((4, len(CURVE)))
        values = 0.8 + value_noise * generator.standard_normal(4)
        found = first_crossing(POSITIONS, curves, values)
        covered += found.low <= math.exp(-0.8) <= found.high
    assert 0.91 <= covered / 300 <= 0.99  # three standard errors around 0.95
