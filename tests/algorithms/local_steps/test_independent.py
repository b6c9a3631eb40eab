"""The control algorithm: workers that never communicate."""

import numpy as np

from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.testing.harness import initial_model, quadratic_gradient, run_rank


def test_each_worker_runs_sgd_alone_and_sends_nothing():
    records = World(3).run(lambda fabric: run_rank(fabric, "independent", steps=8))
    for rank, worker in enumerate(records):
        x = initial_model(0)
        for step in range(8):
            x = x - 0.1 * quadratic_gradient(rank, step, x)
        np.testing.assert_allclose(worker.final, x, rtol=0, atol=1e-14)
        assert worker.bytes_submitted == 0
