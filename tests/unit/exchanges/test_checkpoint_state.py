"""Registration and restoration of checkpoint arrays."""

import numpy as np

from dsgd_bench.exchanges.checkpoint_state import CheckpointState


def test_registered_array_is_tracked_by_reference():
    state, array = CheckpointState(), np.ones(2)
    assert state.keep("momentum", array) is array
    assert state.arrays["momentum"] is array


def test_only_saved_arrays_are_restored():
    state = CheckpointState(saved={"momentum": np.array([1.0, 2.0])})
    assert state.keep("momentum", np.zeros(2)).tolist() == [1, 2]
    assert state.keep("error", np.zeros(2)).tolist() == [0, 0]
