"""Time to target on a small synthetic trace; `tests/algorithms` has real runs."""

import numpy as np
import pytest

from dsgd_bench.spec.trial import MeasureSpec
from dsgd_bench.trace import time_to_target
from tests.support.studies.trials import quadratic_trial


def compute(target, *, distance, local_loss=9.0):
    """Two workers take four steps of 1 s, in which the loss falls from 4 to 0."""
    arrays = {
        "start": np.tile(np.arange(4.0), (2, 1)),
        "duration": np.ones((2, 4)),
        "serves": np.zeros(2),
        "final_all_reduce": np.full(2, 0.5),
        "moment_time": np.array([0.0, 4.0]),
        "copy_steps": np.tile([0.0, 4.0], (2, 1)),
        "loss_of_mean": np.array([4.0, 0.0]),
        "accuracy_of_mean": np.full(2, np.nan),
        "norm_of_mean": np.ones(2),
        "consensus_distance": np.full(2, distance),
        "local_loss": np.tile([4.0, local_loss], (2, 1)),
        "local_accuracy": np.full((2, 2), np.nan),
    }
    trial = quadratic_trial(measure=MeasureSpec(target_loss=target))
    result = time_to_target.compute(arrays, trial)
    return result.seconds, result.rule


def test_crossing_is_rounded_up_to_end_of_step():
    assert compute(2.5, distance=0.0) == (2.0, "all-workers")


def test_different_models_pay_for_final_all_reduce():
    assert compute(2.5, distance=1.0) == (2.5, "all-reduce")


def test_median_worker_wins_if_it_is_earlier():
    assert compute(2.5, distance=1.0, local_loss=0.0) == (2.0, "median-worker")


def test_missed_target_has_no_time():
    assert compute(-1.0, distance=0.0) == (None, None)


def test_median_of_even_count_is_worse_middle_value():
    assert time_to_target.median_margin(np.array([3.0, -2.0, 1.0, -1.0])) == 1.0


def compute_curve(pattern, **measure):
    """Each step takes 1 s; a ``+`` stands for a model that meets the target."""
    steps = np.arange(float(len(pattern)))
    losses = np.array([0.0 if sign == "+" else 2.0 for sign in pattern])
    arrays = {
        "start": steps[None, :-1],
        "duration": np.ones((1, len(steps) - 1)),
        "serves": np.zeros(1),
        "final_all_reduce": np.full(1, np.nan),
        "moment_time": steps,
        "copy_steps": steps[None],
        "loss_of_mean": losses,
        "accuracy_of_mean": np.full_like(steps, np.nan),
        "norm_of_mean": np.ones_like(steps),
        "consensus_distance": np.zeros_like(steps),
    }
    trial = quadratic_trial(measure=MeasureSpec(target_loss=1.0, **measure))
    return time_to_target.compute(arrays, trial)


@pytest.mark.parametrize(
    ("ending", "seconds", "resolution"),
    [
        ("++++++++", 20, 0),
        ("+++-++++", 20, 4),
        ("+---++++", 24, 4),
        ("+---++-+", 24, 7),
        ("+++++++-", 20, 7),
        ("+" * 15 + "-+", 20, 0),  # long after the crossing has held
    ],
)
def test_resolution_includes_returns_above_the_target(ending, seconds, resolution):
    first = compute_curve("-" * 20 + ending)
    assert (first.seconds, first.sustained.seconds) == (20, seconds)
    assert first.resolution == first.sustained.resolution == resolution
    assert first.spacing == first.without_noise().sustained.resolution == 0


def test_a_running_average_counts_from_its_last_crossing():
    result = compute_curve("-" * 20 + "+++-++++", average_window=0.1).sustained
    assert (result.seconds, result.resolution) == (24, 0)
