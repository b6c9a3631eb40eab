"""The crossing of a stacked run's loss curve."""

from math import inf, nan

import pytest

from dsgd_bench.study.stacked.curves import MAX_GROWTH, MIN_GROWTH, Curve


def make_curve(*margins):
    """Return a curve with a point every two epochs, and a target loss of 1."""
    curve = Curve()
    for index, margin in enumerate(margins):
        curve.add(2.0 * index, 1.0 + margin, margin)
    return curve


@pytest.mark.parametrize(
    ("margins", "crossing"),
    [
        ((0.9, 0.3, -0.1), 3.5),
        ((0.9, 0.3, -0.1, -0.2), 3.5),
        ((0.9, -0.1, 0.1), inf),
        ((0.9, -0.1, 0.1, -0.3), 4.5),
        ((0.9, -0.1, nan), inf),
    ],
)
def test_the_latest_crossing_is_interpolated(margins, crossing):
    assert make_curve(*margins).crossing == pytest.approx(crossing)


@pytest.mark.parametrize(
    ("margins", "epochs"),
    [
        ((0.9, 0.5, 0.1), 4 * MIN_GROWTH + 0.5),
        ((0.9, 0.5, 0.49), 4 * MAX_GROWTH),
        ((0.9, 0.5, 0.6), 4 * MAX_GROWTH),
        ((0.9, 0.5, -0.1), inf),
    ],
)
def test_the_next_evaluation_follows_the_extrapolated_crossing(margins, epochs):
    assert make_curve(*margins).predict_crossing() == pytest.approx(epochs)
