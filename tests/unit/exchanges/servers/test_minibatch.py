"""Accumulation of gradients into a mini-batch."""

import numpy as np

from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.servers.minibatch import MinibatchAccumulator


def test_returns_mean_of_each_full_batch_and_restarts():
    batch = MinibatchAccumulator(np.zeros(1), 2, CheckpointState())
    for first, second in ((1.0, 3.0), (10.0, 20.0)):
        assert batch.add(np.array([first])) is None
        assert batch.add(np.array([second])).item() == (first + second) / 2


def test_partial_batch_survives_a_checkpoint():
    state = CheckpointState()
    MinibatchAccumulator(np.zeros(1), 2, state).add(np.array([1.0]))
    resumed = MinibatchAccumulator(np.zeros(1), 2, CheckpointState(saved=state.arrays))
    assert resumed.add(np.array([3.0])).item() == 2.0
