"""A parameter server that delays its replies."""

import numpy as np
import pytest

from dsgd_bench.exchanges.servers.gated_server import GatedParameterServer
from dsgd_bench.fabric.virtual.fabric import World


def test_worker_is_held_until_the_model_changes():
    """Rank 0's message leaves the model unchanged; rank 1 updates it after 1 s."""

    def work(fabric):
        def handle(shard, message, sender):
            if sender == 0:
                server.keep()
            else:
                shard += message
            return shard

        x = np.zeros(1)
        with GatedParameterServer(fabric, x, handle, 1) as server:
            if fabric.rank == 2:
                return list(server.serve())
            fabric.pause(fabric.rank)
            server.exchange(np.full(1, 5.0), into=x)
            return x.item(), fabric.now()

    for model, released_at in World(3).run(work)[:2]:
        assert model == 5.0
        assert released_at == pytest.approx(1.0, abs=1e-3)
