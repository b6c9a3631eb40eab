"""Non-blocking all-reduces of slices of vectors in a node's shared memory.

As in `SharedVector.average`, each rank averages its own part of a slice in the vectors
of all ranks of the node, and divides in the same pass. Here a thread does that while
the rank computes. Each rank publishes two counters instead of entering a barrier: it
averages the k-th slice once all have STARTED k all-reduces, and the result is complete
once all are DONE with k.
"""

import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from mpi4py import MPI

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.mixing import allreduce
from dsgd_bench.arrays.updates import broadcast_scaled, pairwise_sum
from dsgd_bench.fabric.mpi import osc_ucx
from dsgd_bench.fabric.mpi.all_reduce import AllReduces, PendingSum
from dsgd_bench.fabric.mpi.atomic_words import wait_for_word, wake_waiters
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.mpi.node_memory import CACHE_LINE_WORDS, SharedSegment
from dsgd_bench.host.time_slice import set_time_slice

if TYPE_CHECKING:
    from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat

STARTED, DONE = 0, 1

POLL_SECONDS = 0.5e-3
"""Sleep of the thread while it waits for other ranks; each poll takes the GIL."""


class NodeReducer:
    """A rank's non-blocking all-reduces; construction and `close` are collective.

    Parameters
    ----------
    node, cross_node : MPI.Intracomm and AllReduces
        See `SharedVector`.
    cpu_atomics : bool
        Whether all ranks are on this node and have the C extension.
    """

    def __init__(
        self,
        fabric: MpiFabric,
        node: MPI.Intracomm,
        cross_node: AllReduces | None,
        *,
        cpu_atomics: bool = False,
    ) -> None:
        self.fabric = fabric
        self._sleeps = cpu_atomics and fabric.oversubscribed
        self._counters = SharedSegment(node, CACHE_LINE_WORDS, "int64")
        # Blocking all-reduces use the original, and the ranks may interleave the two
        # kinds differently.
        self._cross_node = None if cross_node is None else cross_node.duplicate()
        self._started = self._summed = self._done = 0
        self._width = node.size  # the most ranks on any node
        if self._cross_node is not None:
            self._width = self._cross_node.comm.allreduce(node.size, MPI.MAX)
        self._waiting: deque[tuple[list[Array], SixteenBitFormat | None]] = deque()
        # each function finishes its all-reduce if it can, and returns whether it has
        self._travelling: deque[Callable[[], bool]] = deque()
        self._lock, self._has_work = threading.Lock(), threading.Event()
        self._thread: threading.Thread | None = None
        self._error: BaseException | None = None
        self._is_closed = False

    def start(self, parts: list[Array], form: "SixteenBitFormat | None" = None) -> int:
        """Start an all-reduce, and return its number for `wait`.

        `parts` holds this rank's part of the slice in each vector of the node, and is
        empty if the rank has none. Every rank must start the same slices in order.
        With a `form`, the values are rounded to it, and travel in it between nodes.
        """
        self._started += 1
        self._waiting.append((parts, form))
        self._publish(STARTED, self._started)
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, daemon=True)
            self._thread.start()
        self._has_work.set()
        return self._started

    def wait(self, number: int) -> None:
        """Wait for an all-reduce, and do any work that the thread has not begun."""

        def is_complete() -> bool:
            if self._error is not None:
                raise self._error
            if self._done < number:
                self._advance()
            return self._all_reached(DONE, number)

        while not is_complete():
            if not self._sleeps:
                self.fabric.until(is_complete)
                return
            done = self._done  # read once, because the thread changes it
            counter, value = (STARTED, done + 1) if done < number else (DONE, number)
            for words in self._counters.vectors:
                if words.item(counter) < value:
                    wait_for_word(self.fabric, words.data, counter, value)

    def _run(self) -> None:
        if self._cross_node is not None:
            set_time_slice(is_short=True)  # as for the progress thread
        try:
            while self._has_work.wait() and not self._is_closed:
                self._has_work.clear()
                while self._advance() and not self._is_closed:
                    self._has_work.wait(POLL_SECONDS)
                    self._has_work.clear()
                if self._is_closed:
                    return
        except BaseException as error:  # noqa: BLE001 - raised again by `wait`
            self._error = error

    def _advance(self) -> bool:
        """Do all work that needs no waiting; return whether any work remains."""
        scale = 1 / self.fabric.size
        with self._lock:
            while self._waiting and self._all_reached(STARTED, self._summed + 1):
                parts, form = self._waiting.popleft()
                self._summed += 1
                if self._cross_node is not None:
                    self._travelling.append(self._send(self._cross_node, parts, form))
                    continue
                if parts and form:
                    form.allreduce(parts, scale)
                elif parts:
                    allreduce(parts, scale)
                self._finish_one()
            while self._travelling and self._travelling[0]():
                self._travelling.popleft()
                self._finish_one()
            return bool(self._waiting or self._travelling)

    def _send(
        self,
        cross_node: AllReduces,
        parts: list[Array],
        form: "SixteenBitFormat | None",
    ) -> Callable[[], bool]:
        """Sum `parts`, start the stage between nodes, and return its function."""
        if form is None:
            pairwise_sum(parts)
            return partial(self._receive, parts, cross_node.start_sum(parts[0]))
        # A node's sum is scaled down before it is rounded, or float16 could overflow.
        form.pack_sum(parts, 1 / self._width)
        scale = self._width / self.fabric.size
        pending = cross_node.start_sixteen_bit_sum(parts[0], form, scale)
        return partial(_receive_packed, parts, form, pending)

    def _receive(self, parts: list[Array], pending: PendingSum) -> bool:
        if has_arrived := pending.test():
            broadcast_scaled(parts, 1 / self.fabric.size)
        return has_arrived

    def _finish_one(self) -> None:
        self._done += 1
        self._publish(DONE, self._done)

    def _publish(self, counter: int, value: int) -> None:
        self._counters.sync()  # earlier stores must be visible before the counter
        self._counters.local[counter] = value
        if self._sleeps:
            wake_waiters(self.fabric, self._counters.local.data, counter)

    def _all_reached(self, counter: int, value: int) -> bool:
        if any(words.item(counter) < value for words in self._counters.vectors):
            return False
        self._counters.sync()
        return True

    def close(self) -> None:
        """Complete all all-reduces, stop the thread and free the counters."""
        self.wait(self._started)
        self._is_closed = True
        self._has_work.set()
        if self._thread is not None:
            self._thread.join()
            osc_ucx.wait_for_exit(self._thread)
        if self._cross_node is not None:
            self._cross_node.close()
            self._cross_node.comm.Free()
        self._counters.free()


def _receive_packed(
    parts: list[Array], form: "SixteenBitFormat", pending: PendingSum
) -> bool:
    """Decode the mean into all `parts` if it has arrived; return whether it has."""
    from dsgd_bench.arrays.sixteen_bit import packed_bytes

    if not pending.test():
        return False
    first, *others = parts
    for part in others:
        form.decode(packed_bytes(first), part)
    form.unpack(first)
    return True


class SharedAllReduce:
    """One all-reduce of `nbytes`, which runs during a ``with`` block."""

    def __init__(
        self,
        reducer: NodeReducer,
        parts: list[Array],
        nbytes: int,
        form: "SixteenBitFormat | None" = None,
    ) -> None:
        self._format = form
        self._reducer, self._parts, self._nbytes = reducer, parts, nbytes

    def __enter__(self) -> None:
        fabric = self._reducer.fabric
        entered = fabric.now()
        self._number = self._reducer.start(self._parts, self._format)
        fabric.ledger.training.transfer += fabric.now() - entered

    def __exit__(self, *_: object) -> None:
        fabric = self._reducer.fabric
        waited_from = fabric.now()
        self._reducer.wait(self._number)
        fabric.met(self._nbytes, waited_from)
