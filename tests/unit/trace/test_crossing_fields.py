"""The seconds, samples and resolution of a crossing among workers of unequal speed."""

import numpy as np
import pytest

from dsgd_bench.spec.trial import MeasureSpec
from dsgd_bench.trace import time_to_target
from dsgd_bench.trace.sustained import sustained_index
from tests.support.studies.trials import quadratic_trial

DURATIONS = np.array([[1.0] * 8, [1.9] * 4 + [np.nan] * 4])
"""One worker takes eight steps; those of the other end at 1.9, 3.8, 5.7 and 7.6 s."""


def compute(target, local_loss=(9.0, 9.0, 9.0), interpolate=True, **measure):
    """The average model's loss is 6, 4 and 1 after 0, 6 and 12 gradients."""
    arrays = {
        "start": DURATIONS.cumsum(axis=1) - DURATIONS,
        "duration": DURATIONS,
        "serves": np.zeros(2),
        "final_all_reduce": np.full(2, 0.25),
        "moment_time": np.array([0.0, 4.0, 8.0]),
        "copy_steps": np.array([[0.0, 4.0, 8.0], [0.0, 2.0, 4.0]]),
        "loss_of_mean": np.array([6.0, 4.0, 1.0]),
        "accuracy_of_mean": np.full(3, np.nan),
        "norm_of_mean": np.ones(3),
        "consensus_distance": np.ones(3),
        "local_loss": np.array([[0.0] * 3, local_loss]),
        "local_accuracy": np.full((2, 3), np.nan),
    }
    trial = quadratic_trial(measure=MeasureSpec(target_loss=target, **measure))
    result = time_to_target.compute(arrays, trial, interpolate=interpolate)
    return result, result.samples / trial.mean_step_batch


@pytest.mark.parametrize(
    ("target", "gradients", "seconds"), [(5.2, 3, 2.0), (3.2, 8, 5.7), (2.2, 10, 7.0)]
)
def test_the_crossing_is_the_end_of_the_interpolated_gradient(
    target, gradients, seconds
):
    result, counted = compute(target)
    assert counted == gradients
    assert (result.free_average, result.all_reduce) == pytest.approx((seconds, 0.25))
    assert result.seconds == result.sustained.seconds == pytest.approx(seconds + 0.25)
    assert result.resolution == result.spacing == pytest.approx(3.0)


def test_without_interpolation_it_is_the_first_point_at_the_target():
    for options in {"interpolate": False}, {"evaluate_every": 1}:
        result, counted = compute(3.2, **options)
        assert (result.seconds, counted, result.interpolated) == (8.25, 12, False)
    assert result.resolution == 4.0


def test_a_later_median_worker_does_not_count():
    assert compute(3.2, local_loss=(6.0, 5.0, 3.0))[0].rule == "all-reduce"
    earlier, _ = compute(3.2, local_loss=(6.0, 3.0, 1.0))
    assert (earlier.seconds, earlier.rule) == (4.0, "median-worker")


def test_the_free_average_of_the_papers_costs_nothing():
    result, _ = compute(3.2, local_loss=(6.0, 3.0, 1.0), final_average="free")
    assert (result.seconds, result.rule) == (pytest.approx(5.7), "free-average")


@pytest.mark.parametrize(
    ("times", "margins", "strict", "index"),
    [
        ((0, 10, 14, 16, 30), (1, -1, -1, 1, -1), True, 4),
        ((0, 10, 14, 16, 17, 30), (1, -1, -1, -1, 1, -1), True, 1),
        ((0, 10, 11, 14, 16), (1, -1, 1, -1, -1), False, 1),
        ((0, 10, 13, 14, 16), (1, -1, 1, 1, -1), False, 4),
    ],
)
def test_a_crossing_holds_until_the_first_point_after_half_its_time_again(
    times, margins, strict, index
):
    assert sustained_index(times, margins, strict=strict) == index
