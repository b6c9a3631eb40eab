"""Simulated notifications and their timeouts."""

import pytest

from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World


def test_receive_ends_at_timeout_or_on_arrival():
    def work(fabric):
        channel, events = fabric.notifications(), []
        if fabric.rank == 1:
            fabric.pause(1.0)
            channel.send(7, 0)
        else:
            events = [(channel.receive(t), fabric.now()) for t in (0.25, 5.0, 10.0)]
        channel.close()
        return events

    events = World(2, AdversarialNetwork(latency=0.5)).run(work)[0]
    values, times = zip(*events, strict=True)
    assert values == (None, (1, 7), None)
    assert times == pytest.approx((0.25, 1.5, 11.5))
