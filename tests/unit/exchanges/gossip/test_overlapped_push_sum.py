"""Push-sum with messages in flight across steps."""

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.exchanges.gossip.overlapped_push_sum import OverlappedPushSum
from dsgd_bench.fabric.virtual.fabric import World


def test_close_collects_all_mass_in_flight():
    graph = graphs.make("one-peer-exponential", 3)

    def work(fabric):
        z = np.full(1, 3.0 * fabric.rank)
        with OverlappedPushSum(fabric, z, graph, tau=1) as push:
            for step in range(3):
                push.add_then_split(step)
        return push.x.item(), fabric.ledger.weight

    numerators, weights = zip(*World(3).run(work), strict=True)
    assert numerators != (0, 3, 6)
    assert sum(numerators) == pytest.approx(9)
    assert sum(weights) == pytest.approx(3)
