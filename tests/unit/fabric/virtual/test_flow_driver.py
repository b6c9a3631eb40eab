"""Integration of flows with the scheduler."""

import pytest

from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.flow_driver import FlowDriver
from dsgd_bench.fabric.virtual.flows import Link


def test_later_flow_delays_a_rank_that_is_already_waiting():
    world, link = World(2), Link(10.0)
    driver = FlowDriver(world)

    def work(fabric):
        fabric.pause(fabric.rank)
        ended = driver.end(driver.send([link], 20, fabric.now()))
        assert fabric.now() == ended
        return ended

    assert world.run(work) == pytest.approx([3, 4])
