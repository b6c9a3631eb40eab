"""Synchronous push-sum."""

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.exchanges.gossip.push_sum import push_sum
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World


@pytest.mark.parametrize("one_node", [False, True])
def test_one_peer_exponential_graph_averages_exactly_in_log_n_steps(one_node):
    graph = graphs.make("one-peer-exponential", 4)

    def work(fabric):
        z = np.full(1, float(fabric.rank))
        with push_sum(fabric, z, graph) as push:
            for step in range(2):
                push.mix(graph, step)
                push.debias()
        return z.item(), fabric.ledger.weight

    assert World(4, AdversarialNetwork(one_node=one_node)).run(work) == [(1.5, 1)] * 4
