"""Neighbor exchange over two-sided messages, timing waiting and transfer separately.

Each vector is preceded by its send timestamp. The receiver converts it to its own clock
to find how long it waited, and for which rank; the remaining time is transfer. If a
rank's sends are still pending after all its receives have completed, that time counts
as waiting for the receivers.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, on_gpu
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.fabric.base import CollectiveResource, Fabric
from dsgd_bench.fabric.columns import CategoryTimers

AddressedBuffer = tuple[NDArray[Any], int]
"""A vector or byte buffer, and its destination or source rank."""

Transfer = tuple[Sequence[AddressedBuffer], Sequence[AddressedBuffer]]
"""The sends and the receives of one exchange."""


class NeighborExchange(CollectiveResource):
    """Concurrent sends and receives with several ranks; construction is collective."""

    def __init__(self, fabric: Fabric) -> None:
        self._fabric, self._ledger = fabric, fabric.ledger
        self._messages = fabric.messages()
        self._overlapped = CommunicationThread(fabric)
        self._sent_at = np.zeros(1)
        self._stamps = defaultdict[int, Array](lambda: np.zeros(1))  # by sender
        self._last_sent_at, self._last_sender = -np.inf, fabric.rank
        self._send_wait = 0.0

    def run(
        self, sends: Sequence[AddressedBuffer], receives: Sequence[AddressedBuffer]
    ) -> None:
        """Run the exchange, blocking until all sends and receives are complete."""
        started = self._fabric.now()
        self._transfer(sends, receives)
        self._record_wait(started)

    def overlapped(
        self,
        sends: Sequence[AddressedBuffer],
        receives: Sequence[AddressedBuffer],
        then: Callable[[], Transfer] | None = None,
    ) -> AbstractContextManager[None]:
        """Return a context manager that runs the exchange during its ``with`` block.

        The block may read the send buffers, but must not otherwise access any buffer.
        `then` runs on the helper thread afterwards, and returns a second exchange.
        """

        def work(timers: CategoryTimers) -> None:
            started = self._fabric.now()
            self._transfer(sends, receives)
            if then is not None:  # only the first exchange shows which rank was late
                late = self._last_sent_at, self._last_sender, self._send_wait
                self._transfer(*then())
                self._last_sent_at, self._last_sender, self._send_wait = late
            timers.transfer += self._fabric.now() - started

        return self._overlapped.during(work, self._record_wait)

    def _transfer(
        self, sends: Sequence[AddressedBuffer], receives: Sequence[AddressedBuffer]
    ) -> None:
        """Transfer all vectors; record the last sender and its send time (local)."""
        fabric, messages, stamps = self._fabric, self._messages, self._stamps
        clock_offset = fabric.offsets[fabric.rank]
        self._post(sends, receives)
        messages.arrive()
        arrived = fabric.now()
        messages.wait()
        self._send_wait = fabric.now() - arrived
        self._last_sent_at = -np.inf
        for out, rank in receives:
            self._ledger.traffic.received(out.nbytes)
            sent_at = stamps[rank].item() + clock_offset
            if sent_at > self._last_sent_at:
                self._last_sent_at, self._last_sender = sent_at, rank
        for values, _ in sends:
            self._ledger.traffic.sent(values.nbytes)

    def _post(
        self, sends: Sequence[AddressedBuffer], receives: Sequence[AddressedBuffer]
    ) -> None:
        """Start the sends and the receives, so that both directions run at once.

        In a rendezvous protocol, a receive releases the data of a waiting sender. Over
        TCP, that sender's answer to a later send would queue behind its data. A send
        from a GPU waits for its download, so there the receives come first.
        """
        fabric, messages = self._fabric, self._messages

        def send() -> None:
            self._sent_at[0] = fabric.now() - fabric.offsets[fabric.rank]
            for values, rank in sends:
                messages.send_words(self._sent_at, rank)
                messages.send(values, rank)

        def receive() -> None:
            for out, rank in receives:
                messages.receive(self._stamps[rank], rank)
                messages.receive(out, rank)

        sends_first = fabric.kind == "mpi" and not any(on_gpu(x) for x, _ in sends)
        for post in (send, receive) if sends_first else (receive, send):
            post()

    def _record_wait(self, started: float) -> None:
        """Split the training thread's time since `started` into wait and transfer."""
        self._ledger.free_since = now = self._fabric.now()
        blocked = now - started
        lateness = max(self._last_sent_at - started, 0.0)
        waiting = min(lateness + self._send_wait, blocked)
        self._ledger.training.waiting += waiting
        self._ledger.training.transfer += blocked - waiting
        if lateness > 0.0:
            self._ledger.waited(self._last_sender, lateness)

    def close(self) -> None:
        """Free the message channel; collective."""
        self._overlapped.close()
        self._messages.close()
