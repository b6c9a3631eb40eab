"""The receiver of DASGD's sums: a helper thread that reads other ranks' slots.

The thread adds each announced sum to one vector of arrivals, on the model's device, and
then acknowledges it. It does so while the worker computes, so a straggler delays no
sender. A few chunks are in flight at a time, whatever the number of ranks.

Only one thread of a rank calls MPI on each window, because Open MPI's osc/ucx can crash
or hang when two threads begin to use one. A rank reads its own counters from memory.

The simulator's cost model has no chunks. There all sums are in flight at once and share
the link, and a second helper completes them while the first accepts new ones.
"""

import math
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, finish, on_gpu
from dsgd_bench.arrays.dispatch import record_work
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.exchanges.connections import connect_windows
from dsgd_bench.exchanges.sums.sum_slots import MAX_SLOTS, SumSlots
from dsgd_bench.fabric.base import ANY_WORD, Fabric, Wait
from dsgd_bench.fabric.columns import CategoryTimers
from dsgd_bench.graphs.base import AllOtherRanks

POLL_SECONDS, MIN_POLL_SECONDS, POLLS_PER_STEP = 1e-3, 1e-4, 4
"""Longest and shortest interval at which the helper threads look for sums and
acknowledgments. Each poll costs CPU time, so only short steps get a shorter one."""

SENDER_POLLS_PER_STEP, MAX_SENDER_POLL_SECONDS = 100, 10e-3
"""In a long step, a real sender looks for acknowledgments only this often."""

CHUNKS_PER_SENDER, MAX_SENDERS = 4, 3
"""Gets in flight per other rank, and the most ranks that count. All announced sums take
turns. Fewer gets leave a link idle, and more delay the counters that queue behind them.
Pinned buffers are dearer, so a GPU counts one rank."""

CHUNK_UNIT, MAX_CHUNKS, MAX_GPU_CHUNKS = 16_384, 64, 32
"""Elements of which a chunk is a multiple, and the largest numbers of chunks."""

EARLY_FRACTION = 0.7
"""Fraction of a sum after which its sender may publish the next one, if it has a spare
slot. The link then stays busy while acknowledgment and announcement are under way."""

READY_WORD = MAX_SLOTS
"""Index of the word that counts how often a rank became ready for the next sum."""

HOST_STRIPES = 8
"""Parts of a host vector that are locked separately, so that the thread can add to one
while the update passes over another. A GPU's update is too short to need them."""


@dataclass(slots=True)
class _IncomingSum:
    """A sum that is being read; `requested` and `added` count its chunks."""

    source: int
    number: int
    gradients: int
    requested: int = 0
    added: int = 0


class SumReceiver:
    """The arrivals of one rank, and the thread that fills them; collective to create.

    Attributes
    ----------
    announced : WordWindow
        For each sender, the gradients in all sums that it has published.
    acknowledged : WordWindow
        How often other ranks have read this rank's sums, by their number modulo
        `MAX_SLOTS`, and then the `READY_WORD`.
    ready_after : int or None
        Chunks after which this rank counts itself in the `READY_WORD`, if it uses it.
    gradients : array of shape (size,)
        For each sender, the gradients whose sums have been added in full.
    messages : int
        Number of those sums.
    is_sending : bool
        Whether the rank's sender is timing a transfer, so that this thread must not.
    poll_seconds, sender_poll_seconds : float
        The current polling intervals of this thread and of the sender.
    """

    def __init__(self, fabric: Fabric, x: Array, slots: SumSlots) -> None:
        self._fabric, self._slots, self._window = fabric, slots, slots.window
        self.announced = fabric.words(fabric.size)
        self.acknowledged = fabric.words(READY_WORD + 1)
        self._acknowledging: list[Callable[[], int | None]] = []
        self.gradients, self._seen, self._polled = np.zeros((3, fabric.size), np.int64)
        self._sums = [0] * fabric.size
        self.messages, self.is_sending, self.is_stopped = 0, False, False
        self.poll_seconds, self._step_ended = POLL_SECONDS, fabric.now()
        self.sender_poll_seconds = POLL_SECONDS
        self._arrivals = np.zeros_like(x)
        self._follow_additions = record_work(x)
        self._is_modeled: bool = getattr(self._window, "models_whole_transfers", False)
        self._plan_chunks(x)
        early = math.ceil(EARLY_FRACTION * len(self._chunks))
        self.ready_after = (
            early if slots.overlaps and early < len(self._chunks) else None
        )
        self._is_filled = [False] * len(self._chunks)
        per_stripe = -(-len(self._chunks) // (1 if on_gpu(x) else HOST_STRIPES))
        self._per_stripe = per_stripe
        self._locks = [fabric.mutex() for _ in self._chunks[::per_stripe]]
        self._in_flight: deque[tuple[_IncomingSum, NDArray[Any], Wait]] = deque()
        self._thread, self._completer = (CommunicationThread(fabric) for _ in range(2))
        windows = self._window, self.acknowledged
        connect_windows(windows, AllOtherRanks(fabric.rank, fabric.size), self._thread)
        fabric.barrier()
        if fabric.size > 1:
            self._thread.begin(self._receive)

    def _plan_chunks(self, x: Array) -> None:
        """Divide `x` into chunks, and allocate the buffers through which they pass."""
        fabric, window, memory = self._fabric, self._window, self._window.memory
        is_modeled = self._is_modeled
        self._bus = None if is_modeled else fabric.window_bus(x)
        needs_upload = self._bus is not None
        self._mapped = {
            rank: slots
            for rank in (() if needs_upload or is_modeled else range(fabric.size))
            if (slots := window.within_reach(rank)) is not None
        }
        count = MAX_GPU_CHUNKS if on_gpu(x) else MAX_CHUNKS
        if is_direct := len(self._mapped) == fabric.size:
            count = 1 if on_gpu(x) else HOST_STRIPES
        length = -(-x.size // ((1 if is_modeled else count) * CHUNK_UNIT)) * CHUNK_UNIT
        self._chunks = [
            slice(at, min(at + length, x.size)) for at in range(0, x.size, length)
        ]
        like = memory[self._chunks[0]]
        allocate = self._bus.empty_pinned_like if self._bus else prefaulted_like
        senders = min(fabric.size - 1, 1 if on_gpu(x) else MAX_SENDERS)
        depth = min(CHUNKS_PER_SENDER * senders, (fabric.size - 1) * len(self._chunks))
        self._buffers: list[NDArray[Any]]
        if is_modeled:  # a buffer holds no data while its transfer is in flight
            self._buffers = [allocate(like)] * (fabric.size - 1)
        elif is_direct:
            self._buffers = [like[:0]] * depth
        else:
            self._buffers = [allocate(like) for _ in range(depth)]
        self._uploaded = (
            prefaulted_like(x, like.dtype, shape=like.size) if needs_upload else None
        )

    # --- the training thread

    def take(self) -> Iterator[tuple[slice, Array | None]]:
        """Yield consecutive parts of the model with their arrivals, or with None.

        The caller must add the arrivals to the replica before it asks for more.
        """
        chunks, is_filled = self._chunks, self._is_filled
        for stripe, lock in enumerate(self._locks):
            first = stripe * self._per_stripe
            indices = range(first, min(first + self._per_stripe, len(chunks)))
            with lock:
                self._follow_additions()
                for has_arrivals, group in groupby(indices, is_filled.__getitem__):
                    run = list(group)
                    part = slice(chunks[run[0]].start, chunks[run[-1]].stop)
                    yield part, self._arrivals[part] if has_arrivals else None
                is_filled[first : indices.stop] = [False] * len(indices)

    def adapt_polling(self) -> None:
        """Fit the polling interval to the time since the previous call, a step."""
        before, self._step_ended = self._step_ended, self._fabric.now()
        seconds = max((self._step_ended - before) / POLLS_PER_STEP, MIN_POLL_SECONDS)
        self.poll_seconds = self.sender_poll_seconds = min(seconds, POLL_SECONDS)
        seconds = (self._step_ended - before) / SENDER_POLLS_PER_STEP
        if seconds > POLL_SECONDS and not self._is_modeled:
            self.sender_poll_seconds = min(seconds, MAX_SENDER_POLL_SECONDS)

    @property
    def has_arrivals(self) -> bool:
        """Whether `take` would yield any arrivals."""
        return any(self._is_filled)

    def check(self) -> None:
        """Re-raise the exception of the thread, if it has failed."""
        self._thread.check()

    def stop(self) -> None:
        """End the thread, once every sum has been acknowledged; collective."""
        self.is_stopped, rank = True, self._fabric.rank
        if self._is_modeled:  # its thread sleeps until an operation on the words
            self.announced.accumulate(np.zeros(1, np.int64), rank, slice(0, 1))
            self.announced.flush(rank)
        elif self._fabric.size > 1:
            self._thread.begin(self._flush)
        threads = self._thread, self._completer
        for thread in threads:
            thread.join()
        # Under osc/ucx, a rank serves no flush while one of its threads exits.
        self._fabric.barrier()
        for thread in threads:
            thread.close()

    def free(self) -> None:
        """Free the control words; collective."""
        self._mapped.clear()  # no view may outlive the memory
        self._buffers.clear()
        self.announced.free()
        self.acknowledged.free()

    # --- the helper thread

    def _receive(self, timers: CategoryTimers) -> None:
        waiting: deque[_IncomingSum] = deque()
        while not self.is_stopped:
            self._acknowledging = [
                poll for poll in self._acknowledging if poll() is None
            ]
            waiting.extend(self._find_new_sums())
            while waiting and self._buffers:
                incoming, buffer = waiting.popleft(), self._buffers.pop()
                wait = self._request(incoming, buffer)
                self._in_flight.append((incoming, buffer, wait))
                if incoming.requested < len(self._chunks):
                    waiting.append(incoming)
            if self._in_flight and not self._is_modeled:
                self._complete_chunk(timers)
                continue
            if self._in_flight and not self._completer.running:
                self._completer.begin(self._complete_chunks)
            self._rest()

    def _flush(self, timers: CategoryTimers) -> None:  # noqa: ARG002 (after the run)
        for poll in self._acknowledging:
            while poll() is None:
                self._fabric.pause(self.poll_seconds)
        for source in np.flatnonzero(self._sums).tolist():
            self._window.flush(source)
            self.acknowledged.flush(source)

    def _rest(self) -> None:
        """Sleep until the next poll; in the cost model, the first after a change."""
        if self.is_stopped or self._has_new_sums():
            return
        fabric, seconds, started = self._fabric, self.poll_seconds, self._fabric.now()
        if not self._is_modeled:
            self.announced.rest(fabric.rank, ANY_WORD, 0, seconds)
            return
        self.announced.rest(fabric.rank, ANY_WORD, 0, seconds * 1e-3)
        fabric.pause((started - fabric.now()) % seconds)

    def _complete_chunks(self, timers: CategoryTimers) -> None:
        while self._in_flight:
            self._complete_chunk(timers)

    def _complete_chunk(self, timers: CategoryTimers) -> None:
        started = self._fabric.now()
        incoming, buffer, wait = self._in_flight.popleft()
        wait()
        self._add_chunk(incoming, buffer)
        timers.transfer += 0.0 if self.is_sending else self._fabric.now() - started

    def _has_new_sums(self) -> bool:
        return self.announced.memory.tobytes() != self._seen.tobytes()

    def _find_new_sums(self) -> list[_IncomingSum]:
        """Return the newly announced sums, in an order that differs between ranks."""
        if not self._has_new_sums():
            return []
        own, size = self._fabric.rank, self._fabric.size
        self._polled[:] = self.announced.memory
        self._window.sync()
        new = self._polled - self._seen
        self._seen[:] = self._polled
        sources = sorted(new.nonzero()[0].tolist(), key=lambda k: (own - k) % size)
        for source in sources:
            self._sums[source] += 1
        return [_IncomingSum(k, self._sums[k] - 1, new.item(k)) for k in sources]

    def _request(self, incoming: _IncomingSum, buffer: NDArray[Any]) -> Wait:
        """Start getting the next chunk of a sum, unless it can be read in place."""
        source, part = incoming.source, self._chunks[incoming.requested]
        incoming.requested += 1
        if source in self._mapped:
            return lambda: None
        place = self._slots.locate(incoming.number, part)
        return self._window.getting(source, place, buffer[: part.stop - part.start])

    def _add_chunk(self, incoming: _IncomingSum, buffer: NDArray[Any]) -> None:
        """Add the next chunk of a sum, and acknowledge the sum after its last one."""
        source, index = incoming.source, incoming.added
        part = self._chunks[index]
        if source in self._mapped:
            values = self._mapped[source][self._slots.locate(incoming.number, part)]
        else:
            values = self._upload(buffer[: part.stop - part.start])
        with self._locks[index // self._per_stripe]:
            adds = self._is_filled[index]
            self._slots.receive(values, self._arrivals[part], adds=adds)
            if self._uploaded is None:  # the sender may reuse its slot afterwards
                finish(self._arrivals)
            else:  # the next upload follows the addition anyway
                self._follow_additions = record_work(self._arrivals)
            self._is_filled[index] = True
        self._buffers.append(buffer)
        incoming.added += 1
        if incoming.added == self.ready_after:
            self._acknowledge(source, READY_WORD)
        if incoming.added == len(self._chunks):
            self.gradients[source] += incoming.gradients
            self.messages += 1
            self._acknowledge(source, incoming.number % MAX_SLOTS)

    def _acknowledge(self, source: int, word: int) -> None:
        """Count in a word of `source`; without waiting if that would stall chunks."""
        if self.ready_after:
            self._acknowledging.append(self.acknowledged.adding(1, source, word))
        else:
            self.acknowledged.add(1, source, word)

    def _upload(self, values: NDArray[Any]) -> NDArray[Any]:
        """Return `values` on the model's device."""
        if self._bus is None or self._uploaded is None:
            return values
        uploaded = self._uploaded[: values.size]
        self._bus.uploading(values, uploaded)()
        return uploaded
