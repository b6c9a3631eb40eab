"""Neighbor exchange and the attribution of its time."""

from unittest import mock

import numpy as np
import pytest

from dsgd_bench.exchanges.gossip.neighbor_exchange import NeighborExchange
from dsgd_bench.fabric.virtual.fabric import World


def test_late_neighbor_counts_as_waiting_and_is_identified():
    def work(fabric):
        received, neighbor = np.empty(1), 1 - fabric.rank
        with NeighborExchange(fabric) as exchange:
            fabric.pause(fabric.rank)
            exchange.run(
                [(np.full(1, 5.0 + fabric.rank), neighbor)], [(received, neighbor)]
            )
        assert received.item() == 5 + neighbor
        return fabric.ledger

    early, late = World(2).run(work)
    assert early.waited_for == 1
    assert early.training.waiting == pytest.approx(1.0, abs=1e-3)
    assert early.training.transfer < 1e-3
    assert late.training.waiting < 1e-3


def test_on_mpi_sends_are_posted_before_receives():
    """Otherwise the two directions of a TCP connection take turns."""
    fabric = mock.MagicMock(kind="mpi", rank=0, offsets=[0.0, 0.0], now=lambda: 0.0)
    NeighborExchange(fabric).run([(np.ones(1), 1)], [(np.ones(1), 1)])
    calls = [name for name, *_ in fabric.messages().method_calls]
    assert calls.index("send") < calls.index("receive")
