"""Registration and restoration of checkpoint arrays."""

import numpy as np
import pytest

from dsgd_bench.errors import AlgorithmError
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.servers.minibatch import MinibatchAccumulator
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.trial.optimizer import Optimizer


def test_registered_array_is_tracked_by_reference():
    state, array = CheckpointState(), np.ones(2)
    assert state.keep("momentum", array) is array
    assert state.arrays["momentum"] is array


def test_only_saved_arrays_are_restored():
    state = CheckpointState(saved={"momentum": np.array([1.0, 2.0])})
    assert state.keep("momentum", np.zeros(2)).tolist() == [1, 2]
    assert state.keep("error", np.zeros(2)).tolist() == [0, 0]


def test_two_arrays_cannot_share_a_name():
    state = CheckpointState()
    state.keep("error", state.keep("error", np.zeros(2)))
    with pytest.raises(AlgorithmError, match="under the name 'error'"):
        state.keep("error", np.zeros(2))
    state.keep_exported(lambda: {"error": np.zeros(2)})
    with pytest.raises(AlgorithmError, match="under the name 'error'"):
        state.export()


def test_an_algorithm_may_have_a_velocity_beside_the_optimizers():
    state = CheckpointState()
    Optimizer(OptimizerSpec(lr=1.0, momentum=0.9), np.zeros(1), state=state)
    state.keep("velocity", np.ones(1))
    assert [x.item() for x in state.export().values()] == [0, 1]


def test_two_instances_of_an_exchange_resume_separately():
    state = CheckpointState()
    for value in (3.0, 5.0):
        MinibatchAccumulator(np.zeros(1), 2, state).add(np.array([value]))
    resumed = CheckpointState(saved=state.export())
    assert [resumed.keep_numbered("sum", np.zeros(1)).item() for _ in "ab"] == [3, 5]
