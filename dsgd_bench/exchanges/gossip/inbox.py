"""Lossless FIFO message queues on the edges of a graph, using one-sided RMA.

The receiver acknowledges each message by accumulating into a counter at the sender. A
sender cannot send while all its slots are unread. No message is lost, which gradients
and push-sum weights require.
"""

from collections.abc import Sequence

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.exchanges.connections import connect_windows
from dsgd_bench.exchanges.gossip.ring_buffers import ONE, EdgeRingBuffers
from dsgd_bench.fabric.base import ANY_WORD, Fabric
from dsgd_bench.fabric.columns import CategoryTimers

LEFT_FLAG = 1 << 62
"""Flag that a sender adds to its version counter when it will send no more messages."""


class Inbox(EdgeRingBuffers):
    """Lossless message queues on directed edges, each in FIFO order.

    A receiver must take messages until `exhausted` is true before it closes the inbox;
    otherwise unread messages are lost.

    Parameters
    ----------
    fabric, like, sources, targets
        See `EdgeRingBuffers`.
    slots : int
        Maximum number of unread messages per edge.

    Raises
    ------
    FabricError
        See `EdgeRingBuffers`.
    """

    def __init__(
        self,
        fabric: Fabric,
        like: Array,
        sources: Sequence[int],
        targets: Sequence[int],
        *,
        slots: int = 3,
    ) -> None:
        super().__init__(fabric, like, sources, targets, slots)
        # a separate window, because only the sending thread reads it
        self._acknowledged = fabric.words(max(1, len(self.targets)))
        self._ack_index = {target: word for word, target in enumerate(self.targets)}
        self._ack_index_at_source = [
            self._edges[source][1].index(fabric.rank) for source in self.sources
        ]
        self._acknowledged_counts = dict.fromkeys(self.targets, 0)
        self._turn = 0

    def connect(self, sender: CommunicationThread | None) -> None:
        """Also connect the threads for the acknowledgments."""
        super().connect(sender)
        connect_windows([self._acknowledged], self.sources)
        connect_windows([self._acknowledged], [self._rank], sender)

    def push(
        self,
        rank: int,
        values: Array,
        stamp: int,
        *,
        account: CategoryTimers | None = None,
    ) -> bool:
        """Send `values` to `rank`, unless all slots of that edge are full.

        Parameters
        ----------
        rank : int
            One of the targets.
        values : array of shape (dim,)
            The message. The buffer can be reused as soon as the call returns.
        stamp : int
            The step number, which is sent with the message.
        account : CategoryTimers
            Timers to which the time is added; by default the training thread's.

        Returns
        -------
        bool
            Whether the message was sent.
        """
        started = self._fabric.now()
        if self._sent[rank] - self._acknowledged_counts[rank] >= self._slots:
            self._acknowledged_counts[rank] = self._acknowledged.read(
                self._rank, self._ack_index[rank]
            )
            if self._sent[rank] - self._acknowledged_counts[rank] >= self._slots:
                return False
        self._send(rank, values, stamp)
        self._record_send(rank, started, account)
        return True

    def take(self, out: Array, source: int | None = None) -> tuple[int, int] | None:
        """Copy the oldest unread message of a source to `out`, and acknowledge it.

        Parameters
        ----------
        out : array of shape (dim,)
            Receives the complete message; unchanged if there is none.
        source : int
            Rank to receive from; by default all sources, round-robin.

        Returns
        -------
        tuple of int or None
            Source and stamp, or None if there is no message. No time is recorded then.
        """
        if not self.sources:
            return None
        started = self._fabric.now()
        index = self._next_unread_source(source)
        if index is None:
            self._fetch_versions()
            index = self._next_unread_source(source)
        if index is None:
            return None
        timers = self._ledger.training
        polled = self._fabric.now()
        with self._ledger.copying:
            stamp = self._read_slot(index, self._taken[index], out)
        copied = self._fabric.now()
        self._taken[index] += 1
        rank, word = self.sources[index], self._ack_index_at_source[index]
        self._acknowledged.accumulate(ONE, rank, slice(word, word + 1))
        self._acknowledged.flush(rank)
        self._ledger.traffic.received(self._nbytes)
        timers.transfer += self._fabric.now() - copied + polled - started
        return rank, stamp

    def rest(self, seconds: float) -> None:
        """Wait between two calls of `take`; `seconds` is the polling interval."""
        self._versions.rest(self._rank, ANY_WORD, 0, seconds)

    def rest_until_acknowledged(self, seconds: float) -> None:
        """Wait after a rejected `push`; `seconds` is the polling interval."""
        self._acknowledged.rest(self._rank, ANY_WORD, 0, seconds)

    def _next_unread_source(self, source: int | None) -> int | None:
        """Return the index of a source with a known unread message, round-robin."""
        if source is not None:
            index = self._source_index[source]
            return index if self._unread_count(index) else None
        count = len(self.sources)
        for turn in range(self._turn, self._turn + count):
            if self._unread_count(turn % count):
                self._turn = turn % count + 1
                return turn % count
        return None

    def _unread_count(self, index: int) -> int:
        return self._arrived.item(index) % LEFT_FLAG - self._taken[index]

    def leave(self) -> None:
        """Notify all targets that no more messages follow; `push` is then forbidden."""
        left_flag = np.full(1, LEFT_FLAG, np.int64)
        for target in self.targets:
            index = self._index_at_target[target]
            self._versions.accumulate(left_flag, target, slice(index, index + 1))
            self._versions.flush(target)

    def left(self, source: int) -> bool:
        """Return whether `source` had left when `take` last polled for messages."""
        return self._arrived.item(self._source_index[source]) >= LEFT_FLAG

    def drained(self, source: int) -> bool:
        """Return whether `source` has left and all its messages have been taken."""
        return self.left(source) and not self._unread_count(self._source_index[source])

    @property
    def exhausted(self) -> bool:
        """Whether all sources have left and all their messages have been taken."""
        return all(self.drained(source) for source in self.sources)

    def close(self) -> None:
        """Free the windows and discard unread messages; collective."""
        super().close()
        self._acknowledged.free()
