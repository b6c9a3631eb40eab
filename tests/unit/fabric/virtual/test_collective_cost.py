"""The cost of simulated collectives, checked against analytical formulas."""

import math
from itertools import product
from random import Random
from typing import Any

import pytest
from msgspec import structs

from dsgd_bench.fabric.virtual import collective_cost
from dsgd_bench.fabric.virtual.collective_cost import Collective
from dsgd_bench.fabric.virtual.flow_network import create_interconnect
from dsgd_bench.fabric.virtual.network import Interconnect
from dsgd_bench.spec.network import (
    PRESET_SOURCES,
    AllReduceSpec,
    LinkSpec,
    NetworkSpec,
    TopologySpec,
    get_preset,
)
from dsgd_bench.spec.trial import SlowLinksSpec
from tests.support.communication.loggp_network import (
    BANDWIDTH,
    DEFAULT_SPEC,
    INTER_NODE_LINK,
    INTRA_NODE_LINK,
    MESSAGE_BYTES,
    ONE_WAY_SECONDS,
    WIRE_SECONDS,
    make_interconnect,
)


def allreduce_seconds(
    size: int, algorithm: str, nbytes: float = MESSAGE_BYTES, **options: Any
) -> float:
    net = make_interconnect(size, allreduce=AllReduceSpec(algorithm), **options)  # type: ignore[arg-type]
    return max(
        sum(net.collective("all-reduce", int(nbytes), rank, 0.0))
        for rank in range(size)
    )


def test_all_reduce_costs_match_formulas() -> None:
    n, log = 8, 3
    assert allreduce_seconds(n, "ring") == pytest.approx(
        2 * (n - 1) * ONE_WAY_SECONDS + 2 * (n - 1) / n * WIRE_SECONDS
    )
    assert allreduce_seconds(n, "recursive-doubling") == pytest.approx(
        log * (ONE_WAY_SECONDS + WIRE_SECONDS)
    )
    assert allreduce_seconds(n, "rabenseifner") == pytest.approx(
        2 * log * ONE_WAY_SECONDS + 2 * (n - 1) / n * WIRE_SECONDS
    )


def test_non_power_of_two_adds_two_rounds() -> None:
    four, five = (allreduce_seconds(size, "recursive-doubling") for size in (4, 5))
    assert five == pytest.approx(four + 2 * (ONE_WAY_SECONDS + WIRE_SECONDS))
    assert allreduce_seconds(5, "ring") < five


@pytest.mark.parametrize("nbytes", [8, 10_000_000])
def test_auto_selects_fastest_algorithm(nbytes: float) -> None:
    each = [
        allreduce_seconds(8, name, nbytes)
        for name in collective_cost.COLLECTIVE_ALGORITHMS["all-reduce"]
    ]
    assert allreduce_seconds(8, "auto", nbytes) == pytest.approx(min(each))


def test_ring_avoids_nic_contention_of_recursive_doubling() -> None:
    size = 8
    ring = allreduce_seconds(size, "ring", ranks_per_node=4)
    assert ring < 2 * (size - 1) * (ONE_WAY_SECONDS + WIRE_SECONDS / size) * 1.01
    far = ONE_WAY_SECONDS + 4 * WIRE_SECONDS  # four messages leave through one NIC
    near = 1.1e-5 + MESSAGE_BYTES * 1e-8
    doubling = allreduce_seconds(size, "recursive-doubling", ranks_per_node=4)
    assert doubling == pytest.approx(far + 2 * near)


@pytest.mark.parametrize("per_node", [1, 4])
@pytest.mark.slow
def test_large_ring_cost_is_extrapolated(per_node: int) -> None:
    """Nearly all of its 200,000 rounds take as long as the previous round."""
    size = 100_000
    rounds = 2 * (size - 1)
    assert allreduce_seconds(size, "ring", ranks_per_node=per_node) == pytest.approx(
        rounds * (ONE_WAY_SECONDS + WIRE_SECONDS / size)
    )


def test_slow_link_delays_all_ranks_in_all_reduce() -> None:
    ring = AllReduceSpec("ring")
    slow = SlowLinksSpec(ranks=(2,), bandwidth=BANDWIDTH / 10)
    net = Interconnect(
        NetworkSpec(inter_node=INTER_NODE_LINK, allreduce=ring), 4, slow=slow
    )
    elapsed = [
        sum(net.collective("all-reduce", MESSAGE_BYTES, rank, 0.0)) for rank in range(4)
    ]
    assert max(elapsed) > 2 * 3 / 4 * 9 * WIRE_SECONDS
    # ranks ahead of it on the ring receive all their data a few rounds earlier
    assert min(elapsed) > 3 / 4 * 9 * WIRE_SECONDS


def test_library_bandwidth_limits_all_reduce() -> None:
    net = make_interconnect(
        4, allreduce=AllReduceSpec("ring", bandwidth=BANDWIDTH / 20)
    )
    assert sum(net.collective("all-reduce", MESSAGE_BYTES, 0, 0.0)) == pytest.approx(
        20 * WIRE_SECONDS + 2 * 3 * ONE_WAY_SECONDS
    )


def test_measured_latency_is_lower_bound_of_all_reduce() -> None:
    rounds, seconds = 2 * 3 * ONE_WAY_SECONDS, 0.5
    for minimum in (0.0, rounds / 2, seconds):
        net = make_interconnect(4, allreduce=AllReduceSpec("ring", seconds=minimum))
        occupied, latency = net.collective("all-reduce", MESSAGE_BYTES, 0, 0.0)
        assert latency == pytest.approx(max(rounds, minimum))
        assert occupied == pytest.approx(
            2 * 3 / 4 * WIRE_SECONDS
        )  # link usage is unchanged


def block_collective_seconds(
    kind: Collective, size: int, nbytes: float = MESSAGE_BYTES, **options: Any
) -> float:
    """Return the time of a collective that leaves each rank `nbytes` in equal parts."""
    net = create_interconnect(
        NetworkSpec(inter_node=INTER_NODE_LINK, intra_node=INTRA_NODE_LINK, **options),
        size,
    )
    return max(sum(net.collective(kind, nbytes, rank, 0.0)) for rank in range(size))


@pytest.mark.parametrize("size", [2, 3, 5, 8])
def test_all_to_all_and_all_gather_costs_match_formulas(size: int) -> None:
    sent = (size - 1) / size * WIRE_SECONDS
    assert block_collective_seconds("all-to-all", size) == pytest.approx(
        ONE_WAY_SECONDS + sent
    )
    rounds = math.ceil(math.log2(size))
    assert block_collective_seconds("all-gather", size) == pytest.approx(
        rounds * ONE_WAY_SECONDS + sent
    )


def test_all_to_all_has_nic_contention_unlike_ring() -> None:
    size, per_node = 8, 4
    far = per_node * (size - per_node) / size * WIRE_SECONDS
    result = block_collective_seconds("all-to-all", size, ranks_per_node=per_node)
    assert result == pytest.approx(ONE_WAY_SECONDS + far)
    ring = (size - 1) * (ONE_WAY_SECONDS + 100 * WIRE_SECONDS / size)
    long = block_collective_seconds(
        "all-gather", size, 100 * MESSAGE_BYTES, ranks_per_node=per_node
    )
    assert long == pytest.approx(ring)


@pytest.mark.parametrize("kind", ["all-reduce", "all-gather", "all-to-all"])
def test_slow_pair_delays_collective(kind: Collective) -> None:
    slow = SlowLinksSpec(pairs=("0-1",), seconds=0.5, bandwidth=BANDWIDTH / 100)
    net = Interconnect(DEFAULT_SPEC, 4, slow=slow)
    elapsed = max(
        sum(net.collective(kind, MESSAGE_BYTES, rank, 0.0)) for rank in range(4)
    )
    assert elapsed > 0.5 + 100 * WIRE_SECONDS / 4


def test_all_to_all_is_limited_by_links_between_groups() -> None:
    """With 16 NICs in groups of 4, three quarters of all bytes leave their group."""
    tree = TopologySpec("two-level", group=4, oversubscription=8.0)
    result = block_collective_seconds("all-to-all", 16, topology=tree, model="flows")
    assert result == pytest.approx(ONE_WAY_SECONDS + 8 * 3 / 4 * WIRE_SECONDS)


def test_all_to_all_is_limited_by_custom_links() -> None:
    """With two nodes on each of two switches, 2 of a node's 4 parts cross the link."""
    cables = ("0-1,a", "2-3,b", "a,b")
    tree = TopologySpec("cables", cables=cables)
    result = block_collective_seconds("all-to-all", 4, topology=tree)
    assert result == pytest.approx(ONE_WAY_SECONDS + 4 * WIRE_SECONDS / 4)


def test_collective_on_one_rank_is_free() -> None:
    assert make_interconnect(1).collective("all-reduce", MESSAGE_BYTES, 0, 0.0) == (
        0.0,
        0.0,
    )


def preset_seconds(name: str, ranks: int, nbytes: float) -> float:
    net = create_interconnect(get_preset(name), ranks)
    return sum(net.collective("all-reduce", nbytes, 0, 0.0))


@pytest.mark.parametrize("rails", [1, 2, 4])
def test_hierarchical_all_reduce_stripes_over_the_nics(rails: int) -> None:
    spec = NetworkSpec(
        inter_node=LinkSpec(latency=1e-5, bandwidth=8e9),
        intra_node=LinkSpec(latency=1e-6, bandwidth=8e12),
        ranks_per_node=4,
        rails=rails,
        allreduce=AllReduceSpec(
            "hierarchical", efficiency=0.5, fill_seconds=1e-3, fill_bytes=4_000_000
        ),
    )
    for model in ("ports", "flows"):
        net = create_interconnect(structs.replace(spec, model=model), 32)
        for nbytes, filled in ((1e6, 0.5), (1e8, 1.0)):
            payload, latency = net.collective("all-reduce", nbytes, 5, 0.0)
            assert latency == pytest.approx(6 * 1e-6 + 6 * 1e-5)
            wire = 2 * 7 / 8 * nbytes / (rails * 0.5e9)
            assert payload == pytest.approx(wire + 3 * 1e-3 * filled)


def test_node_with_one_rank_limits_the_hierarchical_all_reduce() -> None:
    full, partial = (preset_seconds("nvlink-slingshot", n, 1e10) for n in (8, 5))
    assert partial / full == pytest.approx(4, rel=0.01)


def test_pcie_limits_an_all_reduce_before_the_nic_does() -> None:
    inside = 2 * 3 / 4 * 14e9 / 12e9
    assert preset_seconds("pcie", 64 * 4, 14e9) == pytest.approx(inside, rel=0.01)


@pytest.mark.parametrize("name", sorted(PRESET_SOURCES.keys() - {"pcie"}))
def test_gpu_presets_approach_their_nic_bandwidth_on_64_nodes(name: str) -> None:
    spec, nbytes = get_preset(name), 14e9
    seconds = [preset_seconds(name, n * spec.ranks_per_node, nbytes) for n in (2, 64)]
    ideal = 2 * 63 / 64 * nbytes * 8 / (spec.rails * spec.inter_node.bandwidth)
    assert seconds[0] < seconds[1]
    assert 0.75 < ideal / seconds[1] < 0.95


def test_setup_delays_only_the_first_all_reduce() -> None:
    plain = make_interconnect(4)
    net = make_interconnect(4, allreduce=AllReduceSpec(setup_seconds=0.5))
    calls: list[tuple[Collective, int, float, float]] = [
        ("all-gather", 0, 0.0, 0.0),
        ("all-reduce", 0, 1.0, 0.5),
        ("all-reduce", 3, 1.0, 0.5),
        ("all-reduce", 0, 1.25, 0.25),  # started during the setup
        ("all-reduce", 0, 2.0, 0.0),
    ]
    for kind, rank, now, delay in calls:
        seconds = sum(net.collective(kind, MESSAGE_BYTES, rank, now))
        expected = sum(plain.collective(kind, MESSAGE_BYTES, rank, now)) + delay
        assert seconds == pytest.approx(expected)


@pytest.mark.parametrize("ranks_per_worker", [2, 8])
def test_groups_use_all_nics_in_the_hierarchical_all_reduce(
    ranks_per_worker: int,
) -> None:
    workers = 32 // ranks_per_worker
    spec = get_preset("nvlink-efa")
    net = create_interconnect(spec, workers, ranks_per_worker=ranks_per_worker)
    seconds = sum(net.collective("all-reduce", 1e9, workers - 1, 0.0))
    assert seconds == pytest.approx(preset_seconds("nvlink-efa", 32, 1e9))


@pytest.mark.parametrize("name", ["nvlink-efa", "nvlink-infiniband"])
def test_only_the_all_reduce_exceeds_the_bandwidth_of_nvlink(name: str) -> None:
    """NCCL reaches 370 GB/s on NVLink 4, and a bus bandwidth of 470 with NVLS."""
    nbytes = 1e11
    groups = create_interconnect(get_preset(name), 2, ranks_per_worker=8)
    assert nbytes / groups.group_seconds(nbytes) == pytest.approx(370e9, rel=1e-3)
    bus_bandwidth = 2 * 7 / 8 * nbytes / preset_seconds(name, 8, nbytes)
    assert bus_bandwidth == pytest.approx(470e9, rel=1e-3)


@pytest.mark.parametrize(
    ("kind", "preset", "algorithm"),
    [
        *product(collective_cost.COLLECTIVE_ALGORITHMS, PRESET_SOURCES, [None]),
        *product(["all-reduce"], ["ethernet-25"], ["hierarchical", "ring"]),
        ("all-reduce", "ethernet-25", "recursive-doubling"),
    ],
)
def test_no_size_costs_much_more_than_the_next_power_of_two(
    kind: Collective, preset: str, algorithm: Any
) -> None:
    def seconds(nodes: int, per_node: int, nbytes: int) -> float:
        spec, size = get_preset(preset), nodes * per_node
        spec = structs.replace(spec, ranks_per_node=per_node)
        if algorithm:
            spec = structs.replace(spec, allreduce=AllReduceSpec(algorithm))
        network = Interconnect(spec, size)
        return max(sum(network.collective(kind, nbytes, r, 0.0)) for r in range(size))

    random = Random(0)
    for _ in range(8):
        shape = random.randint(1, 12), random.choice([1, 3, 6, 8, 12, 24, 28, 48])
        nbytes = 2 ** random.randint(3, 27)
        rounded = (1 << (count - 1).bit_length() for count in shape)
        ratio = seconds(*shape, nbytes) / max(seconds(*rounded, nbytes), 1e-12)
        assert ratio <= 2.5, (shape, nbytes)


@pytest.mark.parametrize("model", ["ports", "flows"])
@pytest.mark.parametrize(
    ("size", "width"), [(3, 1), (6, 2), (12, 4), (15, 3), (24, 4), (7, 4), (6, 3)]
)
def test_each_node_sends_what_a_ring_of_nodes_does(size, width, model):
    spec = NetworkSpec(
        inter_node=LinkSpec(latency=0.0, bandwidth=8e6),
        intra_node=LinkSpec(latency=0.0, bandwidth=8e15),
        ranks_per_node=width,
        model=model,
    )
    nodes, network = math.ceil(size / width), create_interconnect(spec, size)
    seconds = [sum(network.collective("all-reduce", 1e6, x, 0.0)) for x in range(size)]
    assert max(seconds) == pytest.approx(2 * (nodes - 1) / nodes, rel=1e-3)
