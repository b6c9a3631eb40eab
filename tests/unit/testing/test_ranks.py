"""The simulated backend for contract tests."""

import numpy as np

from dsgd_bench.testing.ranks import VirtualRanks


def all_reduce_end(fabric):
    fabric.average(np.zeros(4))
    return fabric.now()


def test_returns_results_by_rank():
    assert VirtualRanks().together(3, lambda fabric: fabric.rank) == [0, 1, 2]


def test_passes_network_options_to_simulator():
    fast, slow = (
        VirtualRanks().together(2, all_reduce_end, latency=s) for s in (1e-6, 1.0)
    )
    assert max(fast) < 1.0 <= min(slow)
