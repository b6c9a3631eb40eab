"""Lossless FIFO queues and latest-value mailboxes never deliver a torn message.

The adversarial schedules are seeds of a simulated network that stretches every delay by
up to 4x and delivers every transfer in pieces.
"""

import random
from collections.abc import Callable, Iterable
from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.errors import FabricError
from dsgd_bench.exchanges.inbox import Inbox
from dsgd_bench.exchanges.latest_mailbox import LatestMailbox
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, VirtualFabric, World
from tests.support.adversarial import adversarial_seeds
from tests.support.worlds import Ranks

ADVERSARIAL_NETWORK = AdversarialNetwork(
    latency=2e-6, bandwidth=2e7, jitter=3.0, pieces=2
)


RANK_COUNTS = (2, 3, 2, 3, 4)

DIMENSION = 6


def other_ranks(fabric: Fabric) -> list[int]:
    return [rank for rank in range(fabric.size) if rank != fabric.rank]


def stamped_vector(rank: int, stamp: int, length: int = DIMENSION) -> Array:
    """Return a constant vector, so that a torn message is detectable."""
    return np.full(length, 1000.0 * rank + stamp)


def run_on_schedules(work: Callable[[VirtualFabric], Any], seeds: Iterable[int]) -> Any:
    for seed in seeds:
        yield (
            seed,
            World(RANK_COUNTS[seed % len(RANK_COUNTS)], ADVERSARIAL_NETWORK, seed).run(
                work
            ),
        )


# --- Inbox: first in, first out, lossless


def exchange_messages(
    fabric: Fabric, messages: int, *, slots: int = 2, max_pause: float = 3e-5
) -> Any:
    """Push `messages` to all ranks; return everything received until all ranks exit."""
    neighbors = other_ranks(fabric)
    rng = random.Random(fabric.rank)
    taken: list[tuple[int, int, Array]] = []
    buffer = np.zeros(DIMENSION)

    def take() -> None:
        arrival = inbox.take(buffer)
        if arrival is None:
            fabric.pause(1e-6)
        else:
            taken.append((*arrival, buffer.copy()))

    with Inbox(fabric, buffer, neighbors, neighbors, slots=slots) as inbox:
        for stamp in range(messages):
            fabric.pause(max_pause * rng.random())
            for target in neighbors:
                while not inbox.push(target, stamped_vector(fabric.rank, stamp), stamp):
                    take()
        inbox.leave()
        while not inbox.exhausted:
            take()
    return taken


def check_delivery(ranks: list[Any], messages: int, context: str) -> None:
    for rank, taken in enumerate(ranks):
        for source in set(range(len(ranks))) - {rank}:
            stamps = [stamp for sender, stamp, _ in taken if sender == source]
            # no loss, no duplicates, and in the order sent
            assert stamps == list(range(messages)), context
        for source, stamp, values in taken:
            np.testing.assert_array_equal(
                values, stamped_vector(source, stamp), context
            )


@adversarial_seeds
@pytest.mark.slow
def test_nothing_is_lost_doubled_torn_or_overtaken_under_a_thousand_schedules(
    seeds: range,
) -> None:
    for seed, ranks in run_on_schedules(
        lambda fabric: exchange_messages(fabric, 4), seeds
    ):
        check_delivery(ranks, 4, f"schedule {seed}")


def test_messages_arrive_once_whole_and_in_order(world: Ranks, size: int) -> None:
    ranks = world.together(
        size, lambda fabric: exchange_messages(fabric, 12), jitter=1.0
    )
    check_delivery(ranks, 12, "")


@pytest.mark.parametrize("slots", [1, 2, 3])
def test_a_full_ring_refuses_the_next_message_and_sends_nothing(
    world: Ranks, slots: int
) -> None:
    size = min(2, world.max_ranks)

    def work(fabric: Fabric) -> list[Any]:
        neighbors, buffer = other_ranks(fabric), np.zeros(DIMENSION)
        outcomes: list[Any] = []
        with Inbox(fabric, buffer, neighbors, neighbors, slots=slots) as inbox:
            for target in neighbors:
                for stamp in range(slots + 2):
                    outcomes.append(inbox.push(target, stamped_vector(0, stamp), stamp))
            fabric.barrier()  # both are full
            outcomes += [
                arrival and arrival[1] for arrival in map(inbox.take, [buffer] * slots)
            ]
            outcomes.append(inbox.take(buffer))
            fabric.barrier()  # both are empty
            outcomes += [inbox.push(target, buffer, 9) for target in neighbors]
            sent = fabric.ledger.traffic.messages_out
        return [*outcomes, sent]

    [left, *right] = world.together(size, work)
    assert all(other == left for other in right)
    if size == 2:
        sent = [True] * slots + [False, False]
        assert left == [*sent, *range(slots), None, True, slots + 1]


def test_sources_take_turns() -> None:
    """Two ranks send three messages each; the receiver alternates between them."""

    def work(fabric: VirtualFabric) -> list[tuple[int, int]]:
        buffer = np.zeros(DIMENSION)
        receives = fabric.rank == 2
        sources, targets = ((0, 1), ()) if receives else ((), (2,))
        turns = []
        with Inbox(fabric, buffer, sources, targets) as inbox:
            if not receives:
                for stamp in range(3):
                    inbox.push(2, stamped_vector(fabric.rank, stamp), stamp)
            fabric.barrier()
            while arrival := inbox.take(buffer):
                turns.append(arrival)
        return turns

    turns = World(3).run(work)[2]
    assert turns == [(0, 0), (1, 0), (0, 1), (1, 1), (0, 2), (1, 2)]


def test_one_source_can_be_asked_for_alone() -> None:
    def work(fabric: VirtualFabric) -> list[Any]:
        neighbors, buffer = other_ranks(fabric), np.zeros(DIMENSION)
        with Inbox(fabric, buffer, neighbors, neighbors) as inbox:
            for target in neighbors:
                inbox.push(target, stamped_vector(fabric.rank, 5), 5)
            fabric.barrier()
            return [inbox.take(buffer, neighbors[1]), inbox.take(buffer, neighbors[1])]

    assert World(3).run(work)[0] == [(2, 5), None]


def test_traffic_of_an_inbox_is_booked_where_it_leaves_and_where_it_is_taken(
    world: Ranks, size: int
) -> None:
    def work(fabric: Fabric) -> tuple[float, ...]:
        exchange_messages(fabric, 3)
        t = fabric.ledger.traffic
        return t.messages_out, t.messages_in, t.bytes_out, t.bytes_in

    expected = 3 * (size - 1)
    for counters in world.together(size, work):
        assert counters == (expected,) * 2 + (expected * DIMENSION * 8,) * 2


@pytest.mark.parametrize("kind", [Inbox, LatestMailbox])
def test_ranks_that_disagree_on_an_edge_are_told_so(
    kind: type[Inbox | LatestMailbox],
) -> None:
    def work(fabric: VirtualFabric) -> None:
        targets = [1] if fabric.rank == 0 else []
        with kind(fabric, np.zeros(2), [], targets):
            pass

    with pytest.raises(FabricError, match="rank 0 sends to rank 1, which does not"):
        World(2).run(work)


def test_ranks_that_expect_what_nobody_sends_are_told_so() -> None:
    def work(fabric: VirtualFabric) -> None:
        sources = [1] if fabric.rank == 0 else []
        with Inbox(fabric, np.zeros(2), sources, []):
            pass

    with pytest.raises(FabricError, match="rank 0 expects messages from rank 1"):
        World(2).run(work)


# --- Newest


def publish_and_read(fabric: Fabric, messages: int, *, slots: int = 3) -> Any:
    """Rank 0 publishes back to back; the others read from all and also publish."""
    neighbors = other_ranks(fabric)
    rng = random.Random(fabric.rank)
    reads: list[tuple[int, int, Array]] = []
    buffer = np.zeros(DIMENSION)

    def read() -> None:
        for source in neighbors:
            stamp = models.newest(source, buffer)
            reads.append((source, stamp, buffer.copy()))

    with LatestMailbox(
        fabric, stamped_vector(fabric.rank, 0), neighbors, neighbors, slots=slots
    ) as models:
        read()
        fabric.barrier()
        for stamp in range(1, messages + 1):
            if fabric.rank == 0:
                for target in neighbors:
                    models.publish(target, stamped_vector(0, stamp), stamp)
            else:
                models.broadcast(stamped_vector(fabric.rank, stamp), stamp)
                fabric.pause(1e-5 * rng.random())
                read()
        models._overlapped.join()
        fabric.barrier()
        read()
    return reads, dict(fabric.ledger.counts)


def check_reads(ranks: list[Any], messages: int, context: str) -> None:
    for rank, (reads, _) in enumerate(ranks):
        for source in set(range(len(ranks))) - {rank}:
            stamps = [stamp for sender, stamp, _ in reads if sender == source]
            assert stamps[0] == 0  # the initial model, before any arrival
            assert stamps == sorted(stamps), context  # never decreasing
            if source == 0:
                assert stamps[-1] == messages, context
        for source, stamp, values in reads:
            np.testing.assert_array_equal(
                values, stamped_vector(source, stamp), context
            )


ZERO_LATENCY_NETWORK = AdversarialNetwork(
    latency=0.0, bandwidth=2e7, jitter=3.0, pieces=2
)
"""A network on which two messages can be written during one read."""


def run_with_races(work: Callable[[VirtualFabric], Any], seeds: Iterable[int]) -> Any:
    for seed in seeds:
        yield (
            seed,
            World(RANK_COUNTS[seed % len(RANK_COUNTS)], ZERO_LATENCY_NETWORK, seed).run(
                work
            ),
        )


@adversarial_seeds
@pytest.mark.parametrize("slots", [2, 3])
@pytest.mark.slow
def test_the_newest_is_whole_and_never_older_under_a_thousand_schedules(
    slots: int, seeds: range
) -> None:
    retries, half = 0, seeds[: len(seeds) // 2]
    for seed, ranks in run_with_races(
        lambda f: publish_and_read(f, 6, slots=slots), half
    ):
        check_reads(ranks, 6, f"schedule {seed}")
        retries += sum(counts.get("slot_retries", 0) for _, counts in ranks)
    assert retries > 0  # otherwise no read would have raced with a write


def test_the_newest_is_whole_and_never_older(world: Ranks, size: int) -> None:
    check_reads(
        world.together(size, lambda fabric: publish_and_read(fabric, 50)), 50, ""
    )


def test_without_the_look_afterwards_some_reads_would_be_torn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Show that the schedules cause torn reads unless the version is rechecked."""
    monkeypatch.setattr(LatestMailbox, "newest", read_without_recheck)

    def whole(reads: Any) -> bool:
        return all(
            (values == stamped_vector(sender, k)).all() for sender, k, values in reads
        )

    runs = run_with_races(
        lambda fabric: publish_and_read(fabric, 6, slots=2), range(300)
    )
    assert not all(whole(reads) for _, ranks in runs for reads, _ in ranks)


def read_without_recheck(models: LatestMailbox, source: int, out: Array) -> int:
    index = models._source_index[source]
    return models._read_slot(index, int(models._fetch_versions()[index]) - 1, out)


def test_what_nobody_read_is_counted_and_was_received_all_the_same() -> None:
    def work(fabric: VirtualFabric) -> Any:
        neighbors, x = other_ranks(fabric), np.zeros(DIMENSION)
        with LatestMailbox(fabric, x, neighbors, neighbors) as models:
            for stamp in range(1, 6):
                models.publish(neighbors[0], stamped_vector(fabric.rank, stamp), stamp)
            fabric.barrier()
            stamp = models.newest(neighbors[0], x)
        traffic = fabric.ledger.traffic
        return stamp, fabric.ledger.counts["overwritten"], traffic.messages_in

    assert World(2).run(work) == [(5, 4, 5)] * 2


def test_broadcasts_that_would_pile_up_are_left_out() -> None:
    """A model takes one second to arrive, but the broadcast does not block."""

    def work(fabric: VirtualFabric) -> Any:
        neighbors, x = other_ranks(fabric), np.zeros(DIMENSION)
        with LatestMailbox(fabric, x, neighbors, neighbors) as models:
            fabric.ledger.open()
            for stamp in range(1, 9):
                models.broadcast(x, stamp)
                fabric.pause(1.0)
            timers = fabric.ledger.training
        counts = fabric.ledger.counts
        return timers.transfer + timers.waiting, counts["unpublished"] + sum(
            fabric.ledger.exchanges.values()
        )

    slow = AdversarialNetwork(latency=1.0)
    assert World(2, slow).run(work) == [(0.0, 8)] * 2
