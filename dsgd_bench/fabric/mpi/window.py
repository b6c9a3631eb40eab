"""MPI RMA windows: shared memory within a node, request-based RMA between nodes."""

import mmap
import threading
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeAlias

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.mpi import allocation, osc_ucx
from dsgd_bench.fabric.mpi.communicator import Communicator
from dsgd_bench.fabric.mpi.large_counts import MAX_INT_COUNT, check_count
from dsgd_bench.host import shared_memory

MIN_REQUEST_BYTES = 32 * 1024
"""Minimum size in bytes at which an inter-node transfer uses request-based RMA."""

INITIAL_CHUNK_BYTES, MIN_CHUNK_SECONDS = 256 * 1024, 5e-3
"""Initial chunk size of a large put in bytes, and the minimum time per chunk to which
the size adapts. Shorter chunks cost more in calls than they save in queueing delay."""

MAX_CHUNK_BYTES = 64 * 2**20
"""Largest chunk of a put. Open MPI's osc/rdma over TCP copies all data in flight."""

MIN_MAPPED_BYTES = 2**20
"""Size from which a partner's shared memory is mapped before the first step."""

MAX_CACHED_WORDS = 1024
"""Operands whose buffers a window keeps. Locks take few distinct values, times many."""

WindowFactory: TypeAlias = Callable[[Communicator, int, int], MPI.Win]
"""Collective window factory, given the bytes per rank and the displacement unit."""

NO_RANKS: frozenset[int] = frozenset()


def allocate_window(fabric: Communicator, nbytes: int, unit: int) -> MPI.Win:
    """Create a window with ``MPI_Win_allocate``, which can use shared memory."""
    win = allocation.allocate(fabric.comm, nbytes, unit)
    spans_nodes = len(fabric.near) < fabric.size
    if spans_nodes and win.name.startswith(allocation.OSC_RDMA_NAME_PREFIX):
        from dsgd_bench.fabric.mpi.osc_rdma import SerializedWin

        return SerializedWin(win)
    return win


def allocate_shared_window(fabric: Communicator, nbytes: int, unit: int) -> MPI.Win:
    """Create a shared-memory window; all ranks must be on one node."""
    return MPI.Win.Allocate_shared(nbytes, unit, comm=fabric.comm)


def query_shared_view(
    win: MPI.Win, rank: int, length: int, dtype: np.dtype[Any]
) -> NDArray[Any] | None:
    """Return a direct view of the vector of `rank`, or None if it is not mapped.

    For a window that spans several nodes, some libraries raise an error, while others
    report a size of 0 bytes as MPI 4.1 specifies.
    """
    try:
        memory = np.asarray(win.Shared_query(rank)[0])
    except MPI.Exception:
        return None
    if memory.nbytes < length * dtype.itemsize:
        return None
    return memory.view(dtype)[:length]


class MpiWindow:
    """`base.Window` in one ``Lock_all`` epoch, completed by ``Flush``.

    Parameters
    ----------
    fabric : Communicator
        This rank's communicator. The constructor is collective over it.
    length : int
        Number of elements on this rank, initialized to zero. Ranks may differ.
    create_window : callable
        Window factory; by default the library allocates the memory.
    reach : frozenset of int
        Ranks whose memory this rank accesses directly. By default all transfers go
        through MPI.

    Raises
    ------
    FabricError
        If the library uses the separate memory model (``MPI_WIN_SEPARATE``), or the
        window does not fit into shared memory.
    """

    def __init__(
        self,
        fabric: Communicator,
        length: int,
        dtype: np.dtype[Any],
        create_window: WindowFactory = allocate_window,
        reach: frozenset[int] = NO_RANKS,
    ) -> None:
        self._fabric = fabric
        self._check_shared_memory(length * dtype.itemsize)
        self._win = create_window(fabric, length * dtype.itemsize, dtype.itemsize)
        osc_ucx.keep_serving(self._win, fabric.comm)
        if self._win.model != MPI.WIN_UNIFIED:
            raise FabricError(
                "this MPI library uses the separate RMA memory model "
                "(MPI_WIN_SEPARATE): one-sided averaging needs MPI_WIN_UNIFIED"
            )
        self.memory: NDArray[Any] = np.asarray(self._win.tomemory()).view(dtype)
        self._clear()
        lengths = np.zeros(fabric.size, np.int64)
        fabric.wait(fabric.comm.Iallgather(np.array([length], np.int64), lengths))
        self._mapped = {
            rank: query_shared_view(self._win, rank, lengths.item(rank), dtype)
            for rank in reach
        }
        self.within_reach: Callable[[int], NDArray[Any] | None] = self._mapped.get
        self._type = MPI.Datatype.fromcode(dtype.char)
        # These calls take about a microsecond, so an extra Python frame or mpi4py's
        # lookup of the buffer's datatype would be significant.
        self.flush: Callable[[int], None] = self._win.Flush
        self._pending: dict[int, deque[MPI.Request]] = {}
        self._chunk_bytes = INITIAL_CHUNK_BYTES
        if len(fabric.near) < fabric.size:
            self.flush = self._flush_requests
        self.sync: Callable[[], None] = self._win.Sync
        self._lengths = lengths
        spans_nodes = fabric.node_ranks < fabric.size
        has_pages = bool(reach) and lengths.max() * dtype.itemsize >= MIN_MAPPED_BYTES
        self.connect = self._connect if spans_nodes or has_pages else None
        fabric.barrier()
        self._win.Lock_all(MPI.MODE_NOCHECK)

    def _clear(self) -> None:
        self.memory[:] = 0

    def _connect(self, ranks: Sequence[int]) -> None:
        """Make this thread's connections to `ranks`, by reading one element of each.

        A vector in shared memory is read on every page, which maps it in this process.
        """
        element = np.empty(1, self.memory.dtype)
        for rank in ranks:
            if self._lengths[rank]:
                self.get(rank, slice(0, 1), element)
                self._win.Flush(rank)
            if (mapped := self._mapped.get(rank)) is not None:
                mapped.view(np.uint8)[:: mmap.PAGESIZE].sum()

    def _check_shared_memory(self, nbytes: int) -> None:
        """Reject a window too large for shared memory, which would cause SIGBUS."""
        ranks, available = self._fabric.node_ranks, shared_memory.free_bytes()
        if ranks > 1 and available is not None and available < ranks * nbytes:
            raise FabricError(
                f"the RMA windows of {ranks} ranks on one node "
                f"{shared_memory.shortage_message(ranks * nbytes, available)}"
            )

    def get(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._win.Get((out, self._type), rank, self._target(part))

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        if self._needs_request(values, rank):
            self._put_chunks(values, rank, part.start)
        else:
            self._win.Put((values, self._type), rank, self._target(part))

    def use_largest_chunks(self) -> None:
        """Skip the growth of the chunks, for ranks that put to each other at once.

        A chunk's acknowledgment waits behind the other rank's data, so small chunks
        would leave the link idle.
        """
        self._chunk_bytes = MAX_CHUNK_BYTES

    def _put_chunks(self, values: NDArray[Any], rank: int, offset: int) -> None:
        """Put a large vector in chunks, with two in flight; leave the last two pending.

        Over TCP, another rank's operations on this rank, including control words and
        acknowledgments, wait behind all data already queued for that rank. Chunking
        limits this head-of-line blocking to two chunks.
        """
        in_flight: deque[MPI.Request] = deque()
        start, last_completion = 0, self._fabric.now()
        while start < values.size:
            chunk = values[start : start + self._chunk_bytes // values.itemsize]
            target = (offset + start, chunk.size, self._type)
            if len(in_flight) == 2:
                self._fabric.wait(in_flight.popleft())
                last_completion, elapsed = (
                    self._fabric.now(),
                    self._fabric.now() - last_completion,
                )
                if elapsed < MIN_CHUNK_SECONDS:  # a fast network allows larger chunks
                    self._chunk_bytes = min(2 * self._chunk_bytes, MAX_CHUNK_BYTES)
            in_flight.append(self._win.Rput((chunk, self._type), rank, target))
            start += chunk.size
        for request in in_flight:
            self._track_request(rank, request)

    def _target(self, part: slice) -> tuple[int, int, MPI.Datatype]:
        count = part.stop - part.start
        if count > MAX_INT_COUNT:  # inlined to avoid a call on every transfer
            check_count(count)
        return (part.start, count, self._type)

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        # MPI ignores the origin buffer of MPI_NO_OP, but mpi4py requires one
        self._win.Get_accumulate(out, out, rank, self._target(part), MPI.NO_OP)

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        target = self._target(part)
        if self._needs_request(values, rank):
            request = self._win.Raccumulate((values, self._type), rank, target, MPI.SUM)
            self._track_request(rank, request)
        else:
            self._win.Accumulate((values, self._type), rank, target, MPI.SUM)

    def _needs_request(self, values: NDArray[Any], rank: int) -> bool:
        """Return whether a transfer to `rank` should use request-based RMA.

        During a flush the library blocks this rank's other threads, and over a network
        the flush lasts as long as the transfer.
        """
        return values.nbytes >= MIN_REQUEST_BYTES and self._takes_requests(rank)

    def _takes_requests(self, rank: int) -> bool:
        """Return whether `rank` is remote and the library has request-based RMA."""
        return rank not in self._fabric.near and self._fabric.has_request_rma

    def _track_request(self, rank: int, request: MPI.Request) -> None:
        self._pending.setdefault(rank, deque()).append(request)

    def _flush_requests(self, rank: int) -> None:
        """Wait for the pending requests to `rank`, then flush it.

        Each request goes to one thread. If another thread has taken this thread's
        request, the flush completes the transfer all the same.
        """
        pending = self._pending.get(rank)
        while pending:
            try:
                request = pending.popleft()
            except IndexError:  # another thread took the last one
                break
            self._fabric.wait(request)
        self._win.Flush(rank)

    def free(self) -> None:
        self._win.Unlock_all()
        self._mapped.clear()
        win, self._win = self._win, MPI.WIN_NULL
        self.memory = np.zeros(0, self.memory.dtype)  # no view may outlive the memory
        win.Free()


class MpiVectorWindow(MpiWindow):
    """`base.VectorWindow` on the host, parameters as for `MpiWindow`."""

    @property
    def local(self) -> NDArray[Any]:
        return self.memory

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        if not self._takes_requests(rank):
            self.get(rank, part, out)
            return partial(self.flush, rank)
        request = self._win.Rget((out, self._type), rank, self._target(part))
        return partial(self._fabric.wait_for_transfer, request, out.nbytes)


class _WordBuffers(threading.local):
    """The operand and the result of a thread's atomic operation.

    MPI owns both until the flush returns, and other threads run meanwhile.
    """

    def __init__(self) -> None:
        self.operand, self.result = np.zeros(1, np.int64), np.zeros(1, np.int64)


class MpiWordWindow(MpiWindow):
    """`base.WordWindow` on MPI, with parameters as for `MpiWindow`."""

    def __init__(
        self,
        fabric: Communicator,
        count: int,
        create_window: WindowFactory = allocate_window,
        reach: frozenset[int] = NO_RANKS,
    ) -> None:
        super().__init__(fabric, count, np.dtype(np.int64), create_window, reach)
        self._own = _WordBuffers()
        self._swap = self._win.Compare_and_swap
        self._unflushed: set[int] = set()
        self._buffers: dict[int, tuple[NDArray[Any], int, MPI.Datatype]] = {}

    def add(self, value: int, rank: int, index: int) -> int:
        operand, result = self._own.operand, self._own.result
        operand[0] = value
        self._win.Fetch_and_op(operand, result, rank, index, MPI.SUM)
        self._win.Flush(rank)
        return result.item()

    def adding(self, value: int, rank: int, index: int) -> Callable[[], int | None]:
        if not self._takes_requests(rank):
            new_value = self.add(value, rank, index) + value
            return lambda: new_value
        increment, previous = np.full(1, value, np.int64), np.zeros(1, np.int64)
        target = self._target(slice(index, index + 1))
        request = self._win.Rget_accumulate(increment, previous, rank, target, MPI.SUM)
        self._unflushed.add(rank)
        return lambda: int(previous[0]) + value if request.Test() else None

    def free(self) -> None:
        # Otherwise osc/ucx flushes in MPI_Win_free, where it serves no other rank.
        for rank in self._unflushed:
            self._win.Flush(rank)
        super().free()

    def read(self, rank: int, index: int) -> int:
        operand, result = self._own.operand, self._own.result
        self._win.Fetch_and_op(operand, result, rank, index, MPI.NO_OP)
        self._win.Flush(rank)
        return result.item()

    def peek(self, rank: int, index: int) -> int:
        if (words := self.within_reach(rank)) is not None:
            self.sync()
            return int(words[index])
        result = self._own.result
        self.get(rank, slice(index, index + 1), result)
        self._win.Flush(rank)
        return result.item()

    def compare_and_swap(self, old: int, new: int, rank: int, index: int) -> int:
        buffers, result = self._buffers, self._own.result
        expected = buffers.get(old) or self._create_buffer(old)
        desired = buffers.get(new) or self._create_buffer(new)
        self._swap(desired, expected, (result, 1, self._type), rank, index)
        self.flush(rank)
        return result.item()

    def _create_buffer(self, value: int) -> tuple[NDArray[Any], int, MPI.Datatype]:
        """Return a buffer that holds `value`; threads share it, so it is read-only."""
        buffer = (np.full(1, value, np.int64), 1, self._type)
        if len(self._buffers) < MAX_CACHED_WORDS:
            self._buffers[value] = buffer
        return buffer

    def rest(self, rank: int, index: int, seen: int, seconds: float) -> None:
        del rank, index, seen  # only another attempt can detect a change
        # The change may need this rank's MPI library, which an attempt on its own word
        # does not drive in Open MPI's osc/ucx.
        self._fabric.drive_progress()
        self._fabric.pause(seconds)
