"""Staleness derived from the step times of all ranks, on synthetic traces."""

import numpy as np
import pytest

from dsgd_bench.trace.staleness import (
    concurrent_gradients,
    missing_gradients,
    staleness,
)

NAN = np.nan


def test_single_worker_has_zero_staleness():
    start = np.array([[0.0, 1.0, 2.0]])
    np.testing.assert_array_equal(
        concurrent_gradients(start, np.ones_like(start)), [[0, 0, 0]]
    )


@pytest.mark.parametrize("size", [2, 3, 8])
def test_staggered_workers_overlap_one_gradient_of_each_other(size):
    """Round robin: while one worker computes, each other one applies a gradient."""
    offsets = np.arange(size)[:, None] / 8  # exact in binary
    start = offsets + np.arange(6.0)
    tau = concurrent_gradients(start, np.ones_like(start))
    assert (tau[:, 1:-1] == size - 1).all()


def test_straggler_has_high_staleness_and_others_low():
    fast, slow = np.arange(10.0), np.array([0.5, *[NAN] * 9])
    start = np.array([fast, slow])
    duration = np.array([np.ones(10), [8.0, *[NAN] * 9]])
    tau = concurrent_gradients(start, duration)
    # the fast worker's steps end at 1, 2, ... 8, all between 0.5 and 8.5
    assert tau[1, 0] == 8
    assert np.isnan(tau[1, 1:]).all()
    np.testing.assert_array_equal(tau[0], [0] * 8 + [1, 0])


def test_lockstep_gradients_miss_earlier_gradients_of_round():
    """S_t is in 0 .. n-1: all workers read at once and create gradients in turn."""
    created = np.array([[1.0, 2.0], [1.1, 2.1], [1.2, 2.2]])
    included = np.array([[0.0, 3.0]] * 3)
    np.testing.assert_array_equal(
        missing_gradients(created, included), [[0, 0], [1, 1], [2, 2]]
    )


def test_unsent_gradients_count_as_missing():
    """Two workers send nothing, so each misses all gradients of the other."""
    created = np.array([[1.0, 2.0, 3.0], [1.5, 2.5, 3.5]])
    included = np.array([[0.0, 1.0, 2.0]] * 2)
    np.testing.assert_array_equal(
        missing_gradients(created, included), [[0, 1, 2], [1, 2, 3]]
    )


def test_simultaneous_gradients_count_as_if_the_ranks_took_turns():
    start = np.tile([0.0, 1.0, 2.0], (4, 1))
    ones, staggered = np.ones_like(start), start + 1e-9 * np.arange(4)[:, None]
    missing = missing_gradients(start + 1, included=4 * start)
    assert missing.T.tolist() == [[0, 1, 2, 3]] * 3
    np.testing.assert_array_equal(
        concurrent_gradients(start, ones), concurrent_gradients(staggered, ones)
    )


def arrays(**changed):
    table = np.array([[0.0, 1.0], [0.0, 1.0]])
    names = ("start", "snapshot", "compute", "injected", "duration", "included")
    result = {name: np.zeros_like(table) for name in (*names, "group")}
    result |= {"start": table, "duration": np.ones_like(table)}
    result |= {"samples": np.array([[1.0, 1.0], [0.0, 0.0]]), "staleness": table + 5}
    return result | changed


def test_server_steps_are_not_gradients():
    for kind in ("gradients", "versions", "steps", "sets"):
        result = staleness(kind, arrays())
        assert np.isfinite(result[0]).all()
        assert np.isnan(result[1]).all()


def test_staleness_recorded_during_run_is_kept():
    np.testing.assert_array_equal(staleness("versions", arrays())[0], [5, 6])


def test_staleness_is_undefined_for_synchronous_family():
    assert np.isnan(staleness("none", arrays())).all()


def test_gradient_is_created_when_its_computation_ends():
    """The second worker's gradient is done at 0.5, before the first one's at 0.7."""
    zeros = np.zeros((2, 1))
    result = staleness(
        "sets",
        {
            "start": zeros,
            "snapshot": zeros + 0.1,
            "compute": np.array([[0.6], [0.2]]),
            "injected": np.array([[0.0], [0.2]]),
            "group": zeros,
            "duration": zeros + 1,
            "samples": zeros + 1,
            "included": zeros,
        },
    )
    np.testing.assert_array_equal(result, [[1], [0]])
