"""Replicas into which all ranks accumulate their updates."""

import numpy as np

from dsgd_bench.exchanges.sum_replicas import SumReplicas
from dsgd_bench.fabric.virtual.fabric import World


def test_every_update_reaches_every_replica_exactly_once():
    """Rank r adds 10**r, r + 1 times; `close` sends the updates that remain."""

    def work(fabric):
        x = np.zeros(1)
        with SumReplicas(fabric, x) as replicas:
            for _ in range(fabric.rank + 1):
                replicas.add(np.full(1, 10.0**fabric.rank))
                replicas.spread()
        return x.item(), replicas.applied.tolist()

    assert World(3).run(work) == [(321, [1, 2, 3])] * 3
