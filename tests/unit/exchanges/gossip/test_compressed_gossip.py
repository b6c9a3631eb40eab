"""Gossip with compressed model differences."""

import numpy as np

from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.gossip.compressed_gossip import CompressedGossip
from dsgd_bench.fabric.virtual.fabric import World


def test_models_converge_to_their_mean_with_sign_compression():
    initial = np.array([[1.0, -2.0, 3.0], [0.0, 4.0, 2.0]])

    def work(fabric):
        x, weights = initial[fabric.rank].copy(), {0: 0.5, 1: 0.5}
        with CompressedGossip(
            fabric, x, weights, "sign", 1, CheckpointState()
        ) as gossip:
            for _ in range(25):
                gossip.mix(x, 0.5)
        return x

    models = np.array(World(2).run(work))
    np.testing.assert_allclose(models.sum(axis=0), initial.sum(axis=0))
    np.testing.assert_allclose(models[0], models[1], atol=1e-3)
