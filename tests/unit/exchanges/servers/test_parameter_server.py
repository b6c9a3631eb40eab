"""Asynchronous and synchronous parameter servers."""

import numpy as np
import pytest

from dsgd_bench.exchanges.servers.parameter_server import (
    ParameterServer,
    SynchronousParameterServer,
)
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.flow_network import create_interconnect
from dsgd_bench.fabric.virtual.messages import VirtualMessages
from dsgd_bench.spec.network import LinkSpec, NetworkSpec


def add_message(shard, message, sender):
    shard += message
    return shard


def exchange_once(server_class, servers):
    """Return model and staleness of two workers that send 2 and 4, a second apart."""

    def work(fabric):
        x = np.zeros(3)
        with server_class(fabric, x, add_message, servers) as server:
            if fabric.rank >= server.workers:
                return list(server.serve())
            fabric.pause(fabric.rank)
            server.exchange(np.full(3, 2.0 + 2 * fabric.rank), into=x)
            return x.tolist(), fabric.ledger.staleness

    return World(2 + servers).run(work)[:2]


@pytest.mark.parametrize("servers", [1, 2])
def test_asynchronous_server_replies_in_arrival_order(servers):
    assert exchange_once(ParameterServer, servers) == [([2] * 3, 0), ([6] * 3, 1)]


@pytest.mark.parametrize("servers", [1, 2])
def test_synchronous_server_applies_the_mean_once(servers):
    assert exchange_once(SynchronousParameterServer, servers) == [([3] * 3, 0)] * 2


@pytest.mark.parametrize("eager", [2**20, 2**10])
def test_replies_arrive_in_turn_although_sends_are_buffered(monkeypatch, eager):
    monkeypatch.setattr(VirtualMessages, "wait", VirtualMessages.arrive)
    length = 2**14
    one_second_per_vector = LinkSpec(bandwidth=64.0 * length)
    network = NetworkSpec(inter_node=one_second_per_vector, model="flows", eager=eager)

    def work(fabric):
        fabric.kind, x = "mpi", np.zeros(length)
        with SynchronousParameterServer(fabric, x, add_message, 1) as server:
            if fabric.rank == server.workers:
                return list(server.serve())
            server.exchange(np.ones(length), into=x)
            return fabric.now()

    arrivals = World(4, create_interconnect(network, 4)).run(work)[:3]
    assert arrivals == pytest.approx([4, 5, 6], abs=0.25)
