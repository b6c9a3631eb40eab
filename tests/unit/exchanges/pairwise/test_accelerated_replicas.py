"""Mixing and exchange of a model and its momentum variable."""

import numpy as np

from dsgd_bench.exchanges.pairwise.accelerated_replicas import exchange_pairs, mix_pair


def test_mixing_moves_model_and_momentum_toward_each_other():
    x, y = np.array([0.0]), np.array([4.0])
    mix_pair((x, y), 0.25, np.empty(1))
    assert (x.item(), y.item()) == (1.0, 3.0)


def test_exchange_averages_models_and_conserves_total_momentum():
    x, y, remote_x, remote_y = np.array([[4.0], [1.0], [0.0], [2.0]])
    exchange_pairs((x, y), (remote_x, remote_y), 0.75, np.empty(1))
    assert (x.item(), y.item(), remote_y.item()) == (2.0, -2.0, 5.0)
