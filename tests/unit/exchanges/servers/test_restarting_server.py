"""A parameter server that interrupts outdated gradients."""

import numpy as np

from dsgd_bench.exchanges.servers.restarting_server import RestartingParameterServer
from dsgd_bench.fabric.virtual.fabric import World


def add_message(shard, message, sender):
    shard += message
    return shard


def test_slow_worker_restarts_its_gradient_at_the_new_model():
    def work(fabric):
        x, started_at = np.zeros(1), []

        def gradient(model, out, is_outdated):
            started_at.append(model.item())
            out[:] = 1.0
            return not is_outdated(1.0 + 4 * fabric.rank)

        with RestartingParameterServer(fabric, x, add_message, 1) as server:
            if fabric.rank == 2:
                return list(server.serve())
            server.step(gradient, x, np.empty(1))
        return started_at, x.item()

    assert World(3).run(work)[:2] == [([0], 1), ([0, 1], 2)]
