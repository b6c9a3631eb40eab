"""An inbox whose slots are shared by the sources of a time-varying graph.

An `Inbox` has slots for every rank that ever sends to this one, which are log2(n) ranks
on the one-peer exponential graph. If all ranks follow the graph's cycle, the receiver
needs slots for only a few consecutive exchanges, whoever sends in them.

Exchange e uses the slots of exchange e - depth. The receiver grants each source a
credit for e once all messages up to e - depth have been released, or will never come
because their source has left. The earliest missing message therefore always has a
credit. Credits are added without waiting, so they are off the critical path.

A sender that is ahead would share its target's link with the previous exchange. Such an
incast loses packets, so the ranks drift further apart, and collide again. The receiver
therefore also invites the sources of e, once it has released e - 1. A sender waits for
that no longer than a transfer takes, so that a straggler's slots still absorb delays.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from functools import cache
from typing import NamedTuple

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.gossip.inbox import Inbox
from dsgd_bench.exchanges.gossip.ring_buffers import ONE
from dsgd_bench.fabric.base import BACK_OFF_SECONDS, Fabric, Window
from dsgd_bench.fabric.columns import CategoryTimers
from dsgd_bench.graphs import Graph

STATIC_DEPTH, CHANGING_DEPTH = 2, 4
"""Exchanges for which a receiver has slots. Where the sources change, a sender does not
wait for its target's messages, so it can be further ahead."""

ALIGNMENT_BYTES = 64
"""Alignment of the slots within the window, for vector loads."""

INVITATION = 1 << 32
"""Unit of the invitations in a sender's word, whose lower bits count its credits."""


class Message(NamedTuple):
    """An unread message: its source, its step, and its slice of the window."""

    source: int
    stamp: int
    part: slice


def _depth(graph: Graph) -> int:
    return CHANGING_DEPTH if graph.changing else STATIC_DEPTH


def _most_sources(graph: Graph, rank: int) -> int:
    return max(len(graph.sources(rank, phase)) for phase in range(graph.period))


def count_slots(graph: Graph, rank: int) -> int:
    """Return the number of slots in the `ScheduledInbox` of `rank`."""
    return _depth(graph) * _most_sources(graph, rank)


class ScheduledInbox(Inbox):
    """An `Inbox` for ranks that send along `graph` in every `period`-th step.

    A rank may leave early, but may skip no message before. Messages are read in place,
    with `peek`, `read` and `release`, all on one thread.

    Parameters
    ----------
    fabric, like
        See `Inbox`.
    graph : Graph
        Its cycle advances by one phase in each step that sends.
    period : int
        Steps from one exchange to the next.
    first_steps : sequence of int
        The step at which each rank starts or resumes.
    """

    def __init__(
        self,
        fabric: Fabric,
        like: Array,
        graph: Graph,
        period: int,
        first_steps: Sequence[int],
    ) -> None:
        self._graph, self._period, self._depth = graph, period, _depth(graph)
        self._width = cache(lambda rank: _most_sources(graph, rank))
        self._stride = like.size + -like.size % (ALIGNMENT_BYTES // like.itemsize)
        phases, rank = range(graph.period), fabric.rank
        sources = {each for phase in phases for each in graph.sources(rank, phase)}
        targets = {each for phase in phases for each in graph.targets(rank, phase)}
        super().__init__(fabric, like, sorted(sources), sorted(targets), slots=1)
        if use_largest_chunks := getattr(self._payloads, "use_largest_chunks", None):
            use_largest_chunks()  # only an MPI window splits its puts
        self._first = {source: -(-first_steps[source] // period) for source in sources}
        self._next = {s: self._exchange_from(s, self._first[s]) for s in self.sources}
        self._granted = min(self._first.values(), default=0)  # exchanges with credits
        self._invited = self._granted  # exchanges with invitations
        # The simulator's cost model shares a link without losing packets.
        is_lossless = getattr(self._payloads, "models_whole_transfers", False)
        self._avoids_incast = graph.changing and not is_lossless
        self._transfer_seconds = 0.0  # of the last message to another node
        self._deadline: float | None = None  # of the wait for an invitation
        self._credits_in_flight: deque[Callable[[], int | None]] = deque()
        self._awaited_word = 0, 0  # its index and value, after a rejected `push`
        self._bus = fabric.window_bus(like)
        self._uploaded = like.copy() if self._bus and sources else None
        self._grant_credits()
        self._complete_credits()

    def _list_message_windows(self) -> list[Window]:
        return [self._payloads, self._versions]  # the schedule implies the stamps

    def _window_length(self) -> int:
        return count_slots(self._graph, self._rank) * self._stride

    def _part(self, source: int, target: int, exchange: int) -> slice:
        """Return the slice of the window of `target` that holds a message."""
        position = bisect_left(self._graph.sources(target, exchange), source)
        slot = exchange % self._depth * self._width(target) + position
        return slice(slot * self._stride, slot * self._stride + self._size)

    def _exchange_from(self, source: int, exchange: int) -> int:
        """Return the first exchange from `exchange` on in which `source` sends here."""
        while source not in self._graph.sources(self._rank, exchange):
            exchange += 1
        return exchange

    def push(
        self,
        rank: int,
        values: Array,
        stamp: int,
        *,
        account: CategoryTimers | None = None,
    ) -> bool:
        """Send the message of the step `stamp`, unless `rank` is not ready for it."""
        started, number = self._fabric.now(), self._sent[rank]
        word = self._ack_index[rank]
        value = self._acknowledged.read(self._rank, word)
        invitations, credit_count = divmod(value, INVITATION)
        if credit_count <= number or (invitations <= number and self._gives_way(rank)):
            self._awaited_word = word, value
            return False
        part = self._part(self._rank, rank, stamp // self._period)
        self._payloads.put(values, rank, part)
        self._payloads.flush(rank)
        index = self._index_at_target[rank]
        self._versions.accumulate(ONE, rank, slice(index, index + 1))
        self._versions.flush(rank)
        self._sent[rank] = number + 1
        self._record_send(rank, started, account)
        if self._uses_invitations(rank):
            self._transfer_seconds, self._deadline = self._fabric.now() - started, None
        return True

    def _uses_invitations(self, peer: int) -> bool:
        return self._avoids_incast and peer not in self._fabric.near

    def _gives_way(self, target: int) -> bool:
        """Return whether a message should wait longer for its invitation."""
        if not self._uses_invitations(target):
            return False
        if self._deadline is None:
            self._deadline = self._fabric.now() + self._transfer_seconds
        return self._fabric.now() < self._deadline

    def rest_until_acknowledged(self, seconds: float) -> None:
        self._acknowledged.rest(self._rank, *self._awaited_word, seconds)

    def peek(self, source: int | None = None) -> Message | None:
        """Return the oldest unread message of `source` or any source, or None."""
        if not self.sources:
            return None
        index = self._next_unread_source(source)
        if index is None:
            self._fetch_versions()
            self._grant_credits()  # a source may have left
            if (index := self._next_unread_source(source)) is None:
                return None
        rank = self.sources[index]
        exchange = self._next[rank]
        part = self._part(rank, self._rank, exchange)
        return Message(rank, exchange * self._period, part)

    def read(self, message: Message) -> Array:
        """Return a message on the model's device; it is valid until `release`."""
        self._payloads.sync()
        if self._bus is None or self._uploaded is None:
            return self._payloads.local[message.part]
        started = self._fabric.now()
        self._bus.uploading(self._payloads.memory[message.part], self._uploaded)()
        # Unlike a transfer, it follows the gradient, so no accumulation hides it.
        self._ledger.training.update += self._fabric.now() - started
        return self._uploaded

    def release(self, message: Message) -> None:
        """Free the slot of a message that has been read."""
        started, source = self._fabric.now(), message.source
        self._payloads.sync()
        self._taken[self._source_index[source]] += 1
        self._next[source] = self._exchange_from(source, self._next[source] + 1)
        self._grant_credits()
        self._ledger.traffic.received(self._nbytes)
        self._ledger.training.transfer += self._fabric.now() - started

    def _grant_credits(self) -> None:
        """Grant the credits for all free slots, and invite the next exchange."""
        self._poll_credits()
        expected = [e for source, e in self._next.items() if not self.drained(source)]
        if not expected:
            return
        while self._granted < min(expected) + self._depth:
            for source in self._list_senders(self._granted):
                self._notify(source, 1)
            self._granted += 1
        while self._avoids_incast and self._invited <= min(expected):
            for source in self._list_senders(self._invited):
                if self._uses_invitations(source):
                    self._notify(source, INVITATION)
            self._invited += 1

    def _list_senders(self, exchange: int) -> list[int]:
        """Return the sources of an exchange that take part in it."""
        sources = self._graph.sources(self._rank, exchange)
        return [s for s in sources if exchange >= self._first[s] and not self.left(s)]

    def _notify(self, source: int, amount: int) -> None:
        word = self._ack_index_at_source[self._source_index[source]]
        self._credits_in_flight.append(self._acknowledged.adding(amount, source, word))

    def _poll_credits(self) -> None:
        while self._credits_in_flight and self._credits_in_flight[0]() is not None:
            self._credits_in_flight.popleft()

    def _complete_credits(self) -> None:
        """Wait for the credits, with few polls however long they take."""
        self._poll_credits()
        seconds = BACK_OFF_SECONDS[-1]
        while self._credits_in_flight:
            self._fabric.pause(seconds)
            seconds *= 2
            self._poll_credits()

    def rest(self, seconds: float) -> None:
        self._poll_credits()
        super().rest(seconds)

    def close(self) -> None:
        self._complete_credits()
        super().close()
