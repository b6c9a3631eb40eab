"""The law for sample factors: closed forms, monotonicity and intervals."""

import itertools

import numpy as np
import pytest

from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.tools.standard.hours import law

RESNET = {"batch": 32, "critical_batch": 47_000}
WORKERS = [1, 2, 16, 1024]


def predict(workers, late=0.0, spread=0.0):
    return law.predict_factor(workers, (workers - 1) / 2 + late, spread, **RESNET)


@pytest.mark.parametrize("workers", WORKERS)
def test_an_exact_algorithm_pays_only_for_its_batch_and_has_no_interval(workers):
    factor = predict(workers)
    assert factor.low == factor.value == factor.high
    assert factor.value == pytest.approx(1 + workers * 32 / 47_000)


def test_the_terms_have_their_closed_forms():
    weights = Interval(2.0, 0.5, 8.0), Interval(0.5, 0.25, 1.0)
    # The batch costs 0.16, 10 late gradients cost 0.2, and the spread costs 0.4.
    run = 16, 17.5, 0.25, 0.01
    factor = law.evaluate_law(law.Calibration(*weights, scatter=1.0), *run)
    assert factor == pytest.approx((1.76, 1.16 + 0.05 + 0.2, 1.16 + 0.8 + 0.8))
    certain = Interval(2.0, 2.0, 2.0), Interval(0.5, 0.5, 0.5)
    factor = law.evaluate_law(law.Calibration(*certain, scatter=1.25), *run)
    assert factor == pytest.approx((1.76, 1.76 / 1.25, 1.76 * 1.25))


@pytest.mark.parametrize("workers", WORKERS)
def test_the_factor_and_both_ends_never_fall_with_unseen_or_spread(workers):
    lates, spreads = [-workers, -0.1, 0, 0.1, 10, 1e3, 1e6], [0, 1e-6, 0.01, 1, 30]
    grid = np.array([[predict(workers, u, v) for v in spreads] for u in lates])
    assert (np.diff(grid, axis=0) >= 0).all()
    assert (np.diff(grid[..., 0], axis=1) > 0).all()
    assert (np.diff(grid, axis=1) >= 0).all()
    value, low, high = np.moveaxis(grid, -1, 0)
    assert (predict(workers).value <= low).all()
    assert (low <= value).all()
    assert (value <= high).all()


def test_the_interval_closes_as_a_run_becomes_exact():
    for late, spread in itertools.product([0, 1e-6], [0, 1e-12]):
        assert predict(64, late, spread) == pytest.approx(predict(64), abs=1e-5)


def test_the_interval_allows_for_a_sixfold_smaller_critical_batch_under_delay():
    exact, factor = predict(16).value, predict(16, late=330)
    assert factor.high - exact > 6 * 330 * 32 / 47_000


@pytest.mark.parametrize(
    ("workers", "unseen", "spread", "clause"),
    [
        (1024, 511.5, 0.0, ""),
        (16, 335.0, 0.0, ""),
        (32, 9.1, 1.42, ""),
        (64, 31.5, 0.9, "more than 32 workers"),
        (16, 7.5, 5.0, "models that differ more than in the calibration"),
    ],
)
def test_only_inexact_runs_beyond_the_calibration_are_extrapolated(
    workers, unseen, spread, clause
):
    assert law.describe_extrapolation(workers, unseen, spread, **RESNET) == clause
