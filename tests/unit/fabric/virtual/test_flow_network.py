"""Concurrent messages on shared links; see also the comparison with SimGrid.

The expected times are derived analytically from fair bandwidth sharing.
"""

from functools import partial
from typing import Any

import numpy as np
import pytest

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.collective_cost import (
    COLLECTIVE_ALGORITHMS,
    ROUND_GENERATORS,
)
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.flow_network import FlowInterconnect, create_interconnect
from dsgd_bench.fabric.virtual.flows import FlowAllocator, completion_time
from dsgd_bench.spec.network import (
    AllReduceSpec,
    BackgroundSpec,
    LinkSpec,
    NetworkSpec,
    TopologySpec,
)
from dsgd_bench.spec.trial import SlowLinksSpec

VECTOR_LENGTH = 25_000
"""Length of a vector that takes 20 ms without contention, at 100 ns per byte."""

INTER_NODE_LINK = LinkSpec(bandwidth=8e7)

Message = tuple[int, int, float]
"""Source, destination and start time in ms."""


def arrivals_ms(
    *messages: Message, slow: SlowLinksSpec | None = None, **options: Any
) -> list[float]:
    """Return the arrival times in ms of messages whose receives are already posted."""
    spec = NetworkSpec(inter_node=INTER_NODE_LINK, model="flows", **options)
    network = FlowInterconnect(spec, 4, slow=slow)

    def work(fabric: Fabric) -> dict[int, float]:
        result = {}
        for k, (source, target, start) in enumerate(messages):
            if source == fabric.rank:
                fabric.pause(start * 1e-3 - fabric.now())
                result[k] = network.message(
                    source, target, 8 * VECTOR_LENGTH, fabric.now()
                )[1]
        return {k: completion_time(when) for k, when in result.items()}

    ended: dict[int, float] = {}
    for one in World(4, network).run(work):
        ended |= one
    return [1e3 * ended[k] for k in range(len(messages))]


@pytest.mark.parametrize(
    ("messages", "there"),
    [
        ([(0, 3, 0), (1, 3, 0), (2, 3, 0)], [60, 60, 60]),
        ([(0, 1, 0), (0, 2, 0)], [40, 40]),
        ([(0, 3, 0), (1, 3, 10)], [30, 40]),
        ([(0, 3, 0), (0, 2, 2), (1, 2, 4), (1, 3, 6)], [38, 42, 44, 45]),
        ([(0, 1, 0), (1, 2, 0), (2, 0, 0)], [20, 20, 20]),
    ],
)
def test_messages_get_max_min_fair_bandwidth(
    messages: list[Message], there: list[float]
) -> None:
    assert arrivals_ms(*messages) == pytest.approx(there)


def test_duplex_limit_and_contention_reduce_bandwidth() -> None:
    assert arrivals_ms((0, 1, 0), (1, 0, 0), duplex=1.6) == pytest.approx([25, 25])
    assert arrivals_ms((0, 1, 0), duplex=1.0) == pytest.approx([20])
    assert arrivals_ms((0, 2, 0), (1, 2, 0), crowded=0.8) == pytest.approx([50, 50])


def test_slow_links_and_background_traffic_slow_flows() -> None:
    wire = SlowLinksSpec(pairs=("0-1",), bandwidth=4e7)
    assert arrivals_ms((0, 1, 0), (2, 3, 0), slow=wire) == pytest.approx([40, 20])
    port = SlowLinksSpec(ranks=(1,), bandwidth=4e7)
    assert arrivals_ms((0, 1, 0), (0, 2, 0), slow=port) == pytest.approx([40, 40])
    always = BackgroundSpec(share=0.5, probability=1.0, period=0.003)
    assert arrivals_ms((0, 1, 0), background=always) == pytest.approx([40])


def test_flows_share_links_between_groups() -> None:
    far_apart = [(0, 2, 0), (1, 3, 0)]
    full = TopologySpec("two-level", group=2, oversubscription=2.0)
    assert arrivals_ms(*far_apart, topology=full) == pytest.approx([40, 40])
    assert arrivals_ms((0, 1, 0), (2, 3, 0), topology=full) == pytest.approx([20, 20])
    # the destination node selects the spine, so these two use different spines
    tree = TopologySpec("fat-tree", group=2, spines=2)
    assert arrivals_ms(*far_apart, topology=tree) == pytest.approx([20, 20])


def test_long_message_starts_when_receive_is_posted() -> None:
    def work(fabric: Fabric) -> float:
        messages = fabric.messages()
        x = np.zeros(VECTOR_LENGTH)
        if fabric.rank == 0:
            messages.send(x, 1)
        else:
            fabric.pause(0.1)
            messages.receive(x, 0)
        messages.wait()
        ended = fabric.now()
        messages.close()
        return ended

    for eager, sent in ((0, 0.12), (8 * VECTOR_LENGTH, 0.02)):
        spec = NetworkSpec(inter_node=INTER_NODE_LINK, model="flows", eager=eager)
        ended = World(2, create_interconnect(spec, 2)).run(work)
        assert ended == pytest.approx([sent, max(sent, 0.1)])


def test_all_reduce_competes_with_other_traffic() -> None:
    def work(fabric: Fabric, *, busy: bool) -> float:
        window = fabric.vectors(VECTOR_LENGTH, np.zeros(1))
        x, started = np.zeros(VECTOR_LENGTH), fabric.now()
        with fabric.averaging(x):
            if fabric.rank == 0 and busy:
                window.put(x.copy(), 1, slice(None))
                window.flush(1)
        elapsed = fabric.now() - started
        window.free()
        return elapsed

    ring = AllReduceSpec("ring")
    constant_load = BackgroundSpec(share=0.5, probability=1.0, period=0.003)
    for busy, others, elapsed in (
        (False, BackgroundSpec(), 0.02),
        (True, BackgroundSpec(), 0.04),
        (False, constant_load, 0.04),
    ):
        spec = NetworkSpec(
            inter_node=INTER_NODE_LINK, model="flows", allreduce=ring, background=others
        )
        world = World(2, create_interconnect(spec, 2))
        for result in world.run(partial(work, busy=busy)):
            assert result == pytest.approx(elapsed, rel=1e-3)


@pytest.mark.parametrize("model", ["ports", "flows"])
def test_all_reduce_overlaps_with_computation(model: Any) -> None:
    """It ends 20 ms after the last rank enters, whatever the ranks do meanwhile."""

    def work(fabric: Fabric) -> float:
        fabric.pause(0.005 * fabric.rank)
        with fabric.averaging(np.zeros(VECTOR_LENGTH)):
            fabric.pause(0.015)
        return fabric.now()

    spec = NetworkSpec(
        inter_node=INTER_NODE_LINK, model=model, allreduce=AllReduceSpec("ring")
    )
    for ended in World(2, create_interconnect(spec, 2)).run(work):
        assert ended == pytest.approx(0.025, rel=1e-3)


def all_reduce_ms(
    size: int, algorithm: Any, *competing: Message, **options: Any
) -> float:
    """Return the time in ms of an all-reduce that competes with longer messages."""
    spec = NetworkSpec(
        inter_node=INTER_NODE_LINK,
        model="flows",
        allreduce=AllReduceSpec(algorithm),
        **options,
    )
    network = FlowInterconnect(spec, size)

    def work(fabric: Fabric) -> float:
        for source, target, start in competing:
            if source == fabric.rank:
                network.message(source, target, 800 * VECTOR_LENGTH, start * 1e-3)
        fabric.average(np.zeros(VECTOR_LENGTH))
        return fabric.now()

    return 1e3 * max(World(size, network).run(work))


BOTTLENECKS: dict[str, dict[str, Any]] = {
    "duplex": {"duplex": 1.2},
    "crowded": {"crowded": 0.7, "ranks_per_node": 2},
    **{
        kind: {"topology": TopologySpec(kind, 2, oversubscription=3.0, spines=2)}
        for kind in ("two-level", "fat-tree", "dragonfly")
    },
}


@pytest.mark.parametrize("size", [2, 5, 8])
@pytest.mark.parametrize("algorithm", COLLECTIVE_ALGORITHMS["all-reduce"])
@pytest.mark.parametrize("narrow", BOTTLENECKS)
def test_all_reduce_costs_as_much_as_its_messages(
    narrow: str, algorithm: str, size: int
) -> None:
    """Otherwise costs charged only to gossip would unfairly favor AllReduce-SGD."""
    spec = NetworkSpec(inter_node=INTER_NODE_LINK, model="flows", **BOTTLENECKS[narrow])
    network, flows, now = FlowInterconnect(spec, size), FlowAllocator(), 0.0
    nodes = np.array(network.nodes)
    for sources, targets, share, times in ROUND_GENERATORS[algorithm](nodes):
        for _ in range(times):
            for source, target in zip(sources, targets, strict=True):
                if network.nodes[source] != network.nodes[target]:
                    flows.start(
                        network.route(source, target), 8 * VECTOR_LENGTH * share, now
                    )
            ended = []
            while np.isfinite(flows.next):
                ended += flows.advance(flows.next)
            now = ended[-1].ended if ended else now
    assert all_reduce_ms(size, algorithm, **BOTTLENECKS[narrow]) == pytest.approx(
        1e3 * now
    )


def test_only_rounds_that_cross_a_link_contend_for_it() -> None:
    """Two messages of the second round cross the link, and a third one competes."""
    tree = TopologySpec("two-level", group=2, oversubscription=4.0)
    elapsed = partial(all_reduce_ms, 4, "recursive-doubling", topology=tree)
    assert elapsed() == pytest.approx(20 + 2 * 40)
    assert elapsed((0, 3, 20)) == pytest.approx(20 + 3 * 40)


def test_auto_all_reduce_depends_on_topology() -> None:
    """A ring uses one link per group; recursive halving sends less between groups."""
    narrow = TopologySpec("dragonfly", group=4, oversubscription=12.0)
    elapsed = {
        algorithm: all_reduce_ms(16, algorithm, topology=narrow)
        for algorithm in ("auto", *COLLECTIVE_ALGORITHMS["all-reduce"])
    }
    assert elapsed["auto"] == elapsed["rabenseifner"] < 0.9 * elapsed["ring"]
