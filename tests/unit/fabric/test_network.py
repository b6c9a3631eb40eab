"""The cost model of the simulated network: NICs, RMA operations and collectives.

The expected times are derived from the LogGP formulas.
"""

import math
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Any

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.exchanges.codecs import CODECS, SignCodec
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.fabric.virtual import collective_cost
from dsgd_bench.fabric.virtual.collective_cost import Collective
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.flow_network import create_interconnect
from dsgd_bench.fabric.virtual.flows import completion_time
from dsgd_bench.fabric.virtual.network import AdversarialNetwork, Interconnect
from dsgd_bench.fabric.virtual.ports import Port
from dsgd_bench.fabric.virtual.varying_bandwidth import BackgroundTraffic
from dsgd_bench.spec.network import (
    AllReduceSpec,
    BackgroundSpec,
    CodecSpec,
    LinkSpec,
    NetworkSpec,
    OperationSpec,
    TopologySpec,
    UpdateSpec,
)
from dsgd_bench.spec.trial import SlowLinksSpec
from dsgd_bench.testing.harness import (
    RankRecord,
    final_global_model,
    initial_model_for,
    run_rank,
    worker_records,
)
from tests.support.worlds import RankFunction

LATENCY, OVERHEAD, BANDWIDTH = 1e-3, 1e-4, 8e6  # a byte takes a microsecond
INTER_NODE_LINK = LinkSpec(latency=LATENCY, overhead=OVERHEAD, rate=BANDWIDTH)
INTRA_NODE_LINK = LinkSpec(latency=1e-5, overhead=1e-6, rate=8e8)
DEFAULT_SPEC = NetworkSpec(far=INTER_NODE_LINK, near=INTRA_NODE_LINK)
MESSAGE_BYTES = 10_000
WIRE_SECONDS = MESSAGE_BYTES * 8 / BANDWIDTH
ONE_WAY_SECONDS = OVERHEAD + LATENCY


def make_interconnect(size: int, **options: Any) -> Interconnect:
    return Interconnect(
        NetworkSpec(far=INTER_NODE_LINK, near=INTRA_NODE_LINK, **options), size
    )


def run_ranks(size: int, work: RankFunction, **options: Any) -> list[Any]:
    return World(size, make_interconnect(size, **options)).run(work)


# --- NICs


def test_messages_pass_a_port_one_after_the_other() -> None:
    port = Port(1e-6)
    assert port.reserve(0.0, 0.0, 1000) == (0.0, pytest.approx(1e-3))
    assert port.reserve(0.0, 0.0, 1000) == pytest.approx((1e-3, 2e-3))
    assert port.reserve(0.0, 5e-3, 1000) == pytest.approx((5e-3, 6e-3))


def test_a_later_message_takes_the_first_gap_that_is_long_enough() -> None:
    port = Port(1e-6)
    port.reserve(0.0, 5e-3, 1000)
    assert port.reserve(0.0, 4.5e-3, 1000) == pytest.approx((6e-3, 7e-3))
    assert port.reserve(0.0, 0.0, 5000) == pytest.approx((0.0, 5e-3))
    assert port.reserve(0.0, 0.0, 1) == pytest.approx((7e-3, 7.001e-3))


def test_a_port_carries_one_message_at_a_time_in_any_order() -> None:
    random = np.random.default_rng(0)
    port, intervals, now = Port(1e-6), [], 0.0
    for _ in range(500):
        now += random.exponential(1e-3)
        ready, size = now + random.exponential(5e-3), int(random.integers(1, 3000))
        start, end = port.reserve(now, ready, size)
        assert start >= ready
        assert end - start == pytest.approx(size * 1e-6)
        intervals.append((start, end))
    intervals.sort()
    for (_, end), (start, _) in pairwise(intervals):
        assert start >= end - 1e-12


# --- messages


def arrival_times(
    size: int, routes: list[tuple[int, int]], **options: Any
) -> list[float]:
    net = make_interconnect(size, **options)
    result = [
        net.message(source, target, MESSAGE_BYTES, 0.0)[1] for source, target in routes
    ]
    return [completion_time(when) for when in result]


def test_a_message_to_another_node_takes_overhead_latency_and_its_bytes() -> None:
    left, arrival = make_interconnect(2).message(0, 1, MESSAGE_BYTES, 3.0)
    assert left == pytest.approx(3.0 + OVERHEAD + WIRE_SECONDS)
    assert arrival == pytest.approx(3.0 + ONE_WAY_SECONDS + WIRE_SECONDS)


def test_senders_to_one_receiver_share_its_port_and_others_do_not() -> None:
    alone, second, other = arrival_times(4, [(0, 2), (1, 2), (1, 3)])
    assert alone == pytest.approx(ONE_WAY_SECONDS + WIRE_SECONDS)
    assert second == pytest.approx(ONE_WAY_SECONDS + 2 * WIRE_SECONDS)
    # it is sent after rank 1's first message, which was sent immediately
    assert other == pytest.approx(ONE_WAY_SECONDS + 2 * WIRE_SECONDS)


def test_what_comes_and_what_goes_do_not_share_a_port() -> None:
    arrival, back = arrival_times(2, [(0, 1), (1, 0)])
    assert arrival == back == pytest.approx(ONE_WAY_SECONDS + WIRE_SECONDS)


def test_ranks_of_a_node_share_its_port_but_not_for_each_other() -> None:
    first, second, inside = arrival_times(4, [(0, 2), (1, 3), (0, 1)], ranks_per_node=2)
    assert second == pytest.approx(first + WIRE_SECONDS)
    assert inside == pytest.approx(1e-6 + 1e-5 + MESSAGE_BYTES * 1e-8)


def test_words_slip_in_between() -> None:
    net = make_interconnect(2)
    net.message(0, 1, 10 * MESSAGE_BYTES, 0.0)
    assert net.message(0, 1, 8, 0.0)[1] == pytest.approx(ONE_WAY_SECONDS)


def test_a_slow_link_is_slow_in_both_directions_and_for_no_other() -> None:
    slow = SlowLinksSpec(ranks=(1,), rate=BANDWIDTH / 10, seconds=0.5)
    net = Interconnect(DEFAULT_SPEC, 4, slow=slow)
    for source, target in ((0, 1), (1, 0)):
        _, arrival = net.message(source, target, MESSAGE_BYTES, 0.0)
        assert arrival == pytest.approx(0.5 + ONE_WAY_SECONDS + 10 * WIRE_SECONDS)
    assert net.message(2, 3, MESSAGE_BYTES, 0.0)[1] == pytest.approx(
        ONE_WAY_SECONDS + WIRE_SECONDS
    )


@pytest.mark.parametrize("eager", [MESSAGE_BYTES - 1, MESSAGE_BYTES])
def test_nobody_waits_until_a_short_message_is_asked_for(eager: int) -> None:
    """Short messages are sent eagerly; long ones wait for the matching receive."""

    def work(fabric: Fabric) -> float:
        messages = fabric.messages()
        if fabric.rank == 0:
            messages.send(np.zeros(MESSAGE_BYTES // 8), 1)
        else:
            fabric.pause(1.0)
            messages.receive(np.empty(MESSAGE_BYTES // 8), 0)
        messages.wait()
        ended = fabric.now()
        messages.close()
        return ended

    sender, receiver = run_ranks(2, work, eager=eager)
    assert receiver == pytest.approx(1.0)
    if eager >= MESSAGE_BYTES:
        assert sender == pytest.approx(OVERHEAD + WIRE_SECONDS)
    else:
        assert sender == pytest.approx(1.0)


def test_a_slow_pair_has_a_wire_of_its_own() -> None:
    net = Interconnect(
        DEFAULT_SPEC, 3, slow=SlowLinksSpec(pairs=("0-1",), rate=BANDWIDTH / 10)
    )
    assert net.message(0, 1, MESSAGE_BYTES, 0.0)[1] == pytest.approx(
        ONE_WAY_SECONDS + 10 * WIRE_SECONDS
    )
    assert net.message(2, 0, MESSAGE_BYTES, 0.0)[1] == pytest.approx(
        ONE_WAY_SECONDS + WIRE_SECONDS
    )


# --- one-sided operations


@pytest.mark.parametrize("kind", ["get", "put", "fetch", "accumulate"])
def test_an_operation_is_a_request_and_an_answer(kind: Any) -> None:
    # equal up to the reply overhead, which is zero for a hardware reply
    assert make_interconnect(2).operation(
        kind, 0, 1, MESSAGE_BYTES, 0.0
    ) == pytest.approx(2 * ONE_WAY_SECONDS + WIRE_SECONDS, abs=OVERHEAD)
    assert make_interconnect(2).operation("word", 0, 1, 8, 0.0) == pytest.approx(
        2 * ONE_WAY_SECONDS + 8 * 8 / BANDWIDTH
    )
    assert make_interconnect(2).operation(kind, 1, 1, MESSAGE_BYTES, 7.0) == 7.0


def test_gets_of_one_target_share_its_port_out() -> None:
    net = make_interconnect(3)
    first = completion_time(net.operation("get", 1, 0, MESSAGE_BYTES, 0.0))
    # an immediate reply is also charged the reply overhead
    assert net.operation("get", 2, 0, MESSAGE_BYTES, 0.0) == pytest.approx(
        first + WIRE_SECONDS, abs=1.01 * OVERHEAD
    )
    alone = make_interconnect(3).operation("put", 2, 0, MESSAGE_BYTES, 0.0)
    assert net.operation("put", 2, 0, MESSAGE_BYTES, 0.0) == pytest.approx(alone)


def test_what_was_measured_counts_where_it_is_slower() -> None:
    operations: Any = {"accumulate": OperationSpec(seconds=0.1, rate=BANDWIDTH / 4)}
    spec = NetworkSpec(far=LinkSpec(LATENCY, OVERHEAD, BANDWIDTH, operations))
    net = Interconnect(spec, 2)
    assert net.operation("accumulate", 0, 1, MESSAGE_BYTES, 0.0) == pytest.approx(
        0.1 + 4 * WIRE_SECONDS
    )
    assert completion_time(net.operation("put", 1, 0, MESSAGE_BYTES, 0.0)) < 0.1


def test_a_long_exchange_takes_one_way_and_a_short_one_both() -> None:
    short = make_interconnect(2).exchange(0, 1, MESSAGE_BYTES, 0.0)
    assert short == pytest.approx(OVERHEAD + 4 * LATENCY + 2 * WIRE_SECONDS)
    long = completion_time(
        make_interconnect(2).exchange(0, 1, 1000 * MESSAGE_BYTES, 0.0)
    )
    # plus the time of the last of its 77 blocks
    assert 1000 * WIRE_SECONDS < long < 1.1 * 1000 * WIRE_SECONDS


def test_exchanges_that_meet_at_a_rank_share_its_ports() -> None:
    net = make_interconnect(3)
    alone = completion_time(net.exchange(0, 1, 1000 * MESSAGE_BYTES, 0.0))
    assert completion_time(net.exchange(2, 1, 1000 * MESSAGE_BYTES, 0.0)) > 1.9 * alone


# --- RMA progress


def time_rma_on_busy_target(progress: Any, poll: float = 0.0) -> tuple[float, float]:
    """Return the time of a fetch while its target computes for 1 s, and afterwards."""

    def work(fabric: Fabric) -> tuple[float, float] | None:
        window, words = fabric.vectors(4, np.zeros(0)), fabric.words(1)
        fabric.barrier()
        elapsed = None
        if fabric.rank == 0:
            out = np.zeros(4)
            fabric.pause(0.25)
            started = fabric.now()
            window.fetch(1, slice(0, 4), out)
            window.flush(1)
            busy = fabric.now() - started
            fabric.pause(2.0)
            started = fabric.now()
            words.read(1, 0)
            elapsed = busy, fabric.now() - started
        else:
            window.memory[:] = 1.0
            fabric.pause(1.0)
        window.free()
        words.free()
        return elapsed

    result: tuple[float, float] = run_ranks(2, work, progress=progress, poll=poll)[0]
    return result


def test_hardware_answers_for_a_target_that_computes() -> None:
    busy, idle = time_rma_on_busy_target("hardware")
    assert busy < 3 * ONE_WAY_SECONDS
    assert idle < 3 * ONE_WAY_SECONDS


def test_without_a_thread_a_target_answers_once_it_calls_again() -> None:
    busy, idle = time_rma_on_busy_target("none")
    assert busy == pytest.approx(0.75, abs=3 * ONE_WAY_SECONDS)
    assert idle < 3 * ONE_WAY_SECONDS


def test_a_progress_thread_answers_when_it_looks_next() -> None:
    busy, idle = time_rma_on_busy_target("thread", poll=0.1)
    assert busy < 0.1 + 3 * ONE_WAY_SECONDS
    assert idle < 3 * ONE_WAY_SECONDS
    assert (
        time_rma_on_busy_target("thread", poll=0.1)[0]
        != time_rma_on_busy_target("thread", poll=0.07)[0]
    )


def test_two_ranks_that_wait_for_each_other_answer_each_other() -> None:
    def work(fabric: Fabric) -> float:
        window = fabric.words(2)
        fabric.barrier()
        fabric.pause(0.1)
        window.add(1, 1 - fabric.rank, 0)
        window.free()
        return fabric.now()

    assert max(run_ranks(2, work, progress="none")) < 0.1 + 3 * ONE_WAY_SECONDS


def test_a_lock_that_is_held_for_long_is_not_polled_a_thousand_times() -> None:
    def work(fabric: Fabric) -> float:
        words = fabric.words(2)
        fabric.barrier()
        if fabric.rank == 0:
            words.compare_and_swap(0, 1, 0, 0)
            fabric.pause(10.0)
            words.compare_and_swap(1, 0, 0, 0)
        else:
            fabric.pause(1.0)
            while holder := words.compare_and_swap(0, 2, 0, 0):
                words.rest(0, 0, holder, 1e-4)
        now = fabric.now()
        words.free()
        return now

    world = World(2, make_interconnect(2))
    released, acquired = world.run(work)
    assert released < acquired < released + 1e-4 + 3 * ONE_WAY_SECONDS
    assert world.events < 50


# --- all-reduces


def allreduce_seconds(
    size: int, algorithm: str, nbytes: float = MESSAGE_BYTES, **options: Any
) -> float:
    net = make_interconnect(size, allreduce=AllReduceSpec(algorithm), **options)  # type: ignore[arg-type]
    return max(
        sum(net.collective("all-reduce", int(nbytes), rank, 0.0))
        for rank in range(size)
    )


def test_all_reduces_cost_what_their_formulas_say() -> None:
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


def test_ranks_beyond_a_power_of_two_take_two_more_rounds() -> None:
    four, five = (allreduce_seconds(size, "recursive-doubling") for size in (4, 5))
    assert five == pytest.approx(four + 2 * (ONE_WAY_SECONDS + WIRE_SECONDS))
    assert allreduce_seconds(5, "ring") < five


@pytest.mark.parametrize("nbytes", [8, 10_000_000])
def test_auto_is_the_quickest_of_them(nbytes: float) -> None:
    each = [
        allreduce_seconds(8, name, nbytes)
        for name in collective_cost.COLLECTIVE_ALGORITHMS["all-reduce"]
    ]
    assert allreduce_seconds(8, "auto", nbytes) == pytest.approx(min(each))


def test_a_ring_leaves_a_node_once_and_doubling_with_all_its_ranks() -> None:
    size = 8
    ring = allreduce_seconds(size, "ring", ranks_per_node=4)
    assert ring < 2 * (size - 1) * (ONE_WAY_SECONDS + WIRE_SECONDS / size) * 1.01
    far = ONE_WAY_SECONDS + 4 * WIRE_SECONDS  # four messages leave through one NIC
    near = 1.1e-5 + MESSAGE_BYTES * 1e-8
    doubling = allreduce_seconds(size, "recursive-doubling", ranks_per_node=4)
    assert doubling == pytest.approx(far + 2 * near)


@pytest.mark.parametrize("per_node", [1, 4])
@pytest.mark.slow
def test_a_ring_of_very_many_ranks_has_its_price_at_once(per_node: int) -> None:
    """Nearly all of its 200,000 rounds take as long as the previous round."""
    size = 100_000
    rounds = 2 * (size - 1)
    assert allreduce_seconds(size, "ring", ranks_per_node=per_node) == pytest.approx(
        rounds * (ONE_WAY_SECONDS + WIRE_SECONDS / size)
    )


def test_everybody_waits_for_a_slow_link_in_an_all_reduce() -> None:
    ring = AllReduceSpec("ring")
    slow = SlowLinksSpec(ranks=(2,), rate=BANDWIDTH / 10)
    net = Interconnect(NetworkSpec(far=INTER_NODE_LINK, allreduce=ring), 4, slow=slow)
    elapsed = [
        sum(net.collective("all-reduce", MESSAGE_BYTES, rank, 0.0)) for rank in range(4)
    ]
    assert max(elapsed) > 2 * 3 / 4 * 9 * WIRE_SECONDS
    # ranks ahead of it on the ring receive all their data a few rounds earlier
    assert min(elapsed) > 3 / 4 * 9 * WIRE_SECONDS


def test_an_effective_rate_caps_the_all_reduce() -> None:
    net = make_interconnect(4, allreduce=AllReduceSpec("ring", rate=BANDWIDTH / 20))
    assert sum(net.collective("all-reduce", MESSAGE_BYTES, 0, 0.0)) == pytest.approx(
        20 * WIRE_SECONDS + 2 * 3 * ONE_WAY_SECONDS
    )


def test_an_empty_all_reduce_takes_at_least_what_was_measured() -> None:
    rounds, seconds = 2 * 3 * ONE_WAY_SECONDS, 0.5
    for minimum in (0.0, rounds / 2, seconds):
        net = make_interconnect(4, allreduce=AllReduceSpec("ring", seconds=minimum))
        occupied, latency = net.collective("all-reduce", MESSAGE_BYTES, 0, 0.0)
        assert latency == pytest.approx(max(rounds, minimum))
        assert occupied == pytest.approx(
            2 * 3 / 4 * WIRE_SECONDS
        )  # link usage is unchanged


# --- collectives on parts of a vector


def block_collective_seconds(
    kind: Collective, size: int, nbytes: float = MESSAGE_BYTES, **options: Any
) -> float:
    """Return the time of a collective that leaves each rank `nbytes` in equal parts."""
    net = create_interconnect(
        NetworkSpec(far=INTER_NODE_LINK, near=INTRA_NODE_LINK, **options), size
    )
    return max(sum(net.collective(kind, nbytes, rank, 0.0)) for rank in range(size))


@pytest.mark.parametrize("size", [2, 3, 5, 8])
def test_all_parts_of_the_others_pass_each_port(size: int) -> None:
    sent = (size - 1) / size * WIRE_SECONDS
    assert block_collective_seconds("all-to-all", size) == pytest.approx(
        ONE_WAY_SECONDS + sent
    )
    rounds = math.ceil(math.log2(size))
    assert block_collective_seconds("all-gather", size) == pytest.approx(
        rounds * ONE_WAY_SECONDS + sent
    )


def test_ranks_of_a_node_share_its_port_in_an_all_to_all_and_not_in_a_ring() -> None:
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
def test_all_wait_for_a_slow_pair_in_a_collective(kind: Collective) -> None:
    slow = SlowLinksSpec(pairs=("0-1",), seconds=0.5, rate=BANDWIDTH / 100)
    net = Interconnect(DEFAULT_SPEC, 4, slow=slow)
    elapsed = max(
        sum(net.collective(kind, MESSAGE_BYTES, rank, 0.0)) for rank in range(4)
    )
    assert elapsed > 0.5 + 100 * WIRE_SECONDS / 4


def test_an_all_to_all_fills_the_cables_between_groups() -> None:
    """With 16 NICs in groups of 4, three quarters of all bytes leave their group."""
    tree = TopologySpec("two-level", group=4, oversubscription=8.0)
    result = block_collective_seconds("all-to-all", 16, topology=tree, model="flows")
    assert result == pytest.approx(ONE_WAY_SECONDS + 8 * 3 / 4 * WIRE_SECONDS)


def test_an_all_to_all_fills_cables_that_are_given() -> None:
    """With two nodes on each of two switches, 2 of a node's 4 parts cross the link."""
    cables = ("0-1,a", "2-3,b", "a,b")
    tree = TopologySpec("cables", cables=cables)
    result = block_collective_seconds("all-to-all", 4, topology=tree)
    assert result == pytest.approx(ONE_WAY_SECONDS + 4 * WIRE_SECONDS / 4)


def test_a_single_rank_needs_no_network() -> None:
    assert make_interconnect(1).collective("all-reduce", MESSAGE_BYTES, 0, 0.0) == (
        0.0,
        0.0,
    )


def test_the_average_takes_what_the_network_charges() -> None:
    def work(fabric: Fabric) -> tuple[float, Any]:
        x = np.full(MESSAGE_BYTES // 8, float(fabric.rank))
        fabric.pause(0.1 * fabric.rank)
        fabric.average(x)
        return fabric.now(), x

    for ended, x in run_ranks(4, work, allreduce=AllReduceSpec("ring")):
        assert ended == pytest.approx(0.3 + 6 * ONE_WAY_SECONDS + 1.5 * WIRE_SECONDS)
        np.testing.assert_array_equal(x, 1.5)


# --- background traffic


def test_a_crowded_port_has_only_a_share_of_its_rate() -> None:
    crowded = BackgroundSpec(share=0.75, probability=1.0)
    net = make_interconnect(2, background=crowded)
    assert net.message(0, 1, MESSAGE_BYTES, 0.0)[1] == pytest.approx(
        ONE_WAY_SECONDS + 4 * WIRE_SECONDS, rel=1e-3
    )
    quiet = sum(
        make_interconnect(4).collective("all-reduce", 10 * MESSAGE_BYTES, 0, 0.0)
    )
    assert (
        sum(
            make_interconnect(4, background=crowded).collective(
                "all-reduce", 10 * MESSAGE_BYTES, 0, 0.0
            )
        )
        > 2 * quiet
    )


def test_a_long_message_meets_crowds_in_proportion() -> None:
    half = BackgroundSpec(share=0.5, probability=0.5, period=0.01)
    _, arrival = make_interconnect(2, background=half).message(
        0, 1, 1000 * MESSAGE_BYTES, 0.0
    )
    # half the bandwidth for half of the time gives 0.75 on average
    assert arrival == pytest.approx(1000 * WIRE_SECONDS / 0.75, rel=0.1)


def test_a_crowded_port_carries_one_message_at_a_time_and_leaves_no_gap() -> None:
    half = BackgroundSpec(share=0.5, probability=0.5, period=0.01)
    random = np.random.default_rng(0)
    port, intervals = (
        Port(1e-6, partial(BackgroundTraffic(half, 0).available_fraction, 0)),
        [],
    )
    for _ in range(200):
        start, end = port.reserve(0.0, random.uniform(0, 0.5), 1000)
        assert 0.999e-3 <= end - start <= 2.001e-3
        intervals.append((start, end))
    intervals.sort()
    for (_, end), (start, _) in pairwise(intervals):
        assert start >= end - 1e-12
    # a message that is ready now does not queue behind later ones
    assert port.reserve(0.0, 0.0, 1)[0] < intervals[-1][0]


def test_who_is_crowded_is_a_function_of_seed_node_and_time() -> None:
    half = BackgroundSpec(share=0.9, probability=0.5, period=0.01)
    spec = NetworkSpec(far=INTER_NODE_LINK, background=half)

    def times(seed: int) -> list[float]:
        net = Interconnect(spec, 4, seed=seed)
        return [
            completion_time(net.message(0, 1, MESSAGE_BYTES, 0.1 * k)[1])
            for k in range(20)
        ]

    assert times(1) == times(1)
    assert times(1) != times(2)


# --- small models that represent larger ones (`wire_bytes`)


def test_a_model_can_stand_for_a_larger_one_on_the_wire() -> None:
    def work(fabric: Fabric) -> tuple[float, float]:
        fabric.ledger.open()
        x = np.zeros(100)
        fabric.average(x)
        fabric.ledger.close_step(loss=0.0, samples=1)
        return fabric.now(), fabric.ledger.drained()["drain_bytes_out"]

    spec = NetworkSpec(
        far=INTER_NODE_LINK, wire_bytes=100 * 800, allreduce=AllReduceSpec("ring")
    )
    world = World(2, Interconnect(spec, 2, model_bytes=800))
    rows = []

    def run(fabric: Fabric) -> float:
        result = work(fabric)
        rows.extend(fabric.ledger.rows)
        return result[0]

    for ended in world.run(run):
        assert ended == pytest.approx(2 * ONE_WAY_SECONDS + 100 * 800 * 1e-6)
    assert {row[COLUMN_NAMES.index("bytes_out")] for row in rows} == {100 * 800}


def send_message(fabric: Fabric, x: Any) -> None:
    messages = fabric.messages()
    if fabric.rank:
        messages.receive(x, 0)
    else:
        messages.send(x, 1)
    messages.wait()


def put_vector(fabric: Fabric, x: Any) -> None:
    window = fabric.vectors(x.size, x)
    window.put(x, 1 - fabric.rank, slice(0, x.size))
    window.flush(1 - fabric.rank)


def exchange_vector(fabric: Fabric, x: Any) -> None:
    window = fabric.vectors(x.size, x)
    window.within_reach(1 - fabric.rank)
    window.flush(1 - fabric.rank)


TRANSFERS: dict[str, Callable[[Fabric, Any], None]] = {
    "message": send_message,
    "put": put_vector,
    "exchange": exchange_vector,
    "all-reduce": lambda fabric, x: fabric.average(x),
    "all-gather": lambda fabric, x: fabric.all_gather(x),
    "all-to-all": lambda fabric, x: fabric.all_to_all(x, x.copy()),
}


@pytest.mark.parametrize("model", ["ports", "flows"])
@pytest.mark.parametrize("way", TRANSFERS)
def test_what_little_is_sent_of_a_model_stands_for_much(way: str, model: Any) -> None:
    """Even two elements are scaled up as model data, not treated as control words."""

    def ended(size: int, wire_bytes: int) -> Any:
        def work(fabric: Fabric) -> float:
            TRANSFERS[way](fabric, np.zeros(size))
            return fabric.now()

        spec = NetworkSpec(
            far=INTER_NODE_LINK,
            wire_bytes=wire_bytes,
            eager=MESSAGE_BYTES // 2,
            model=model,
        )
        return World(2, create_interconnect(spec, 2, model_bytes=8 * size)).run(work)

    assert ended(2, 2 * MESSAGE_BYTES) == pytest.approx(ended(MESSAGE_BYTES // 4, 0))
    assert ended(2, 2 * MESSAGE_BYTES)[1] > WIRE_SECONDS


def test_words_stand_for_themselves() -> None:
    def work(fabric: Fabric) -> float:
        messages, word, words = fabric.messages(), np.zeros(1), fabric.words(1)
        if fabric.rank:
            messages.receive(word, 0)
        else:
            messages.send_words(word, 1)
            words.accumulate(np.ones(1, np.int64), 1, slice(0, 1))
            words.flush(1)
        messages.wait()
        return fabric.now()

    spec = NetworkSpec(far=INTER_NODE_LINK, wire_bytes=100 * MESSAGE_BYTES)
    ended = World(2, Interconnect(spec, 2, model_bytes=8)).run(work)
    assert ended == pytest.approx(
        [2 * ONE_WAY_SECONDS + 8 * 8 / BANDWIDTH, ONE_WAY_SECONDS]
    )


@pytest.mark.parametrize("model", ["ports", "flows"])
def test_an_update_takes_longer_while_its_node_receives(model: Any) -> None:
    spec = NetworkSpec(
        far=INTER_NODE_LINK, update=UpdateSpec(rate=8e6, busy_rate=2e6), model=model
    )
    size = 1000  # 1 ms, or 4 ms while a message is in flight

    def work(fabric: Fabric) -> float:
        messages = fabric.messages()
        if fabric.rank == 0:
            messages.send(np.zeros(size), 1)
            messages.wait()
        into = np.zeros(size)
        if fabric.rank == 1:
            messages.receive(into, 0)
        started = fabric.now()
        with fabric.ledger.updating, fabric.ledger.updating:
            fabric.pause(1e-3)
        elapsed = fabric.now() - started
        messages.wait()
        assert fabric.ledger.training.update == pytest.approx(elapsed)
        return elapsed

    world = World(3, create_interconnect(spec, 3, model_bytes=size))
    _, receives, idles = world.run(work)
    assert idles == pytest.approx(2e-3)
    assert receives == pytest.approx(5e-3)


def test_a_copy_takes_half_of_an_update_and_nothing_more_within_one() -> None:
    spec = NetworkSpec(far=INTER_NODE_LINK, update=UpdateSpec(rate=8e6))  # 1 ms

    def work(fabric: Fabric) -> list[float]:
        ledger, ends = fabric.ledger, []
        with ledger.copying:
            pass
        ends.append(fabric.now())
        with ledger.updating, ledger.copying:
            pass
        return [*ends, fabric.now(), ledger.training.update]

    (result,) = World(1, create_interconnect(spec, 1, model_bytes=1000)).run(work)
    assert result == pytest.approx([0.5e-3, 1.5e-3, 1.5e-3])


# --- algorithms on the simulated network

NETWORKS: dict[str, dict[str, Any]] = {
    "hardware": {},
    "nodes": {"ranks_per_node": 2},
    "thread": {"progress": "thread"},
    "none": {"progress": "none"},
    "large": {"wire_bytes": 100_000},
    "crowded": {"background": BackgroundSpec(share=0.5, probability=0.3)},
    "updates": {"update": UpdateSpec(rate=8e4, busy_rate=2e4)},
    "shared": {"model": "flows", "wire_bytes": 100_000, "progress": "thread"},
}


def walks(size: int, kind: str, seed: int = 0, **options: Any) -> list[RankRecord]:
    def work(fabric: Fabric) -> RankRecord:
        return run_rank(
            fabric, kind, start=initial_model_for(kind, fabric.rank), steps=6
        )

    spec = NetworkSpec(far=INTER_NODE_LINK, near=INTRA_NODE_LINK, **options)
    world = World(size, create_interconnect(spec, size, model_bytes=56), seed)
    return world.run(work)


@pytest.mark.parametrize("scale", [1, 1000])
@pytest.mark.parametrize(
    "kind", [name for name, each in ALGORITHMS.items() if "codec" in each.settings]
)
def test_all_that_a_codec_writes_and_reads_takes_time(
    kind: str, scale: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rates, expected = CodecSpec(encode=8e3, decode=4e4), []

    class Counted(SignCodec):
        def encode(self, values: Any, out: Any, turn: int) -> None:
            expected.append(8 * values.nbytes * scale / rates.encode)
            super().encode(values, out, turn)

        def decode(self, coded: Any, out: Any, turn: int) -> None:
            expected.append(8 * out.nbytes * scale / rates.decode)
            super().decode(coded, out, turn)

    def work(fabric: Fabric) -> float:
        run_rank(fabric, kind, start=np.ones(1000), steps=3, settings={"codec": "sign"})
        return fabric.ledger.training.update

    def update_seconds(codec: str) -> float:
        update = UpdateSpec(codecs={codec: rates})
        spec = NetworkSpec(far=INTER_NODE_LINK, update=update, wire_bytes=8000 * scale)
        return sum(World(3, create_interconnect(spec, 3, model_bytes=8000)).run(work))

    assert update_seconds("top") == 0.0
    monkeypatch.setitem(CODECS, "sign", Counted)
    # the push-sum weight adds one element
    assert update_seconds("sign") == pytest.approx(sum(expected), rel=2e-3)
    assert expected


def test_the_mean_of_equal_models_is_that_model() -> None:
    """This holds for power-of-two rank counts, because the all-reduce sums pairwise.

    Three times one of these values is usually not representable in single precision, so
    sequential summation would round.
    """
    same = np.random.default_rng(0).random(1000, np.float32)

    def work(fabric: Fabric) -> Any:
        x = same.copy()
        fabric.average(x)
        return x

    for x in run_ranks(16, work):
        np.testing.assert_array_equal(x, same)


@pytest.mark.parametrize("name", NETWORKS)
@pytest.mark.parametrize(
    "kind", [n for n, a in ALGORITHMS.items() if "synchronous" in a.traits]
)
@pytest.mark.slow
def test_a_network_changes_no_model_of_a_synchronous_algorithm(
    kind: str, name: str
) -> None:
    def work(fabric: Fabric) -> RankRecord:
        return run_rank(
            fabric, kind, start=initial_model_for(kind, fabric.rank), steps=6
        )

    for one, other in zip(
        walks(4, kind, **NETWORKS[name]),
        World(4, AdversarialNetwork()).run(work),
        strict=True,
    ):
        np.testing.assert_allclose(one.final, other.final, rtol=0, atol=1e-14)


@pytest.mark.parametrize("name", NETWORKS)
@pytest.mark.parametrize(
    "kind",
    [
        n
        for n, a in ALGORITHMS.items()
        if a.traits >= {"asynchronous", "mean-preserving"}
    ],
)
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_no_network_loses_what_an_asynchronous_algorithm_conserves(
    kind: str, name: str, seed: int
) -> None:
    result = walks(4, kind, seed, **NETWORKS[name])
    start = np.mean([initial_model_for(kind, rank) for rank in range(4)], axis=0)
    moved = -0.1 * np.mean([w.gradient_sum for w in worker_records(result)], axis=0)
    np.testing.assert_allclose(
        final_global_model(result), start + moved, rtol=0, atol=1e-12
    )


@pytest.mark.parametrize("kind", ALGORITHMS)
@pytest.mark.slow
def test_every_algorithm_ends_on_every_network(kind: str) -> None:
    for options in NETWORKS.values():
        for size in (2, 3):
            for w in walks(size, kind, **options):
                assert np.isfinite(w.final).all()


@pytest.mark.parametrize("kind", ["adpsgd", "adpsgd-waitfree", "dasgd", "asgd"])
def test_the_same_seed_gives_the_same_run_and_other_ones_others(kind: str) -> None:
    one, same, *others = (
        repr([(w.final.tolist(), w.rows) for w in walks(8, kind, seed)])
        # some algorithms are insensitive to the order of simultaneous events
        for seed in (1, 1, 2, 3, 4)
    )
    assert one == same
    assert set(others) - {one}
