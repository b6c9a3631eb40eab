"""Collectives among the GPUs of one host without NCCL, on a window in GPU memory.

Each rank's window has one slot per rank. In an all-reduce, a rank puts chunk k of its
vector into slot k. After a barrier, rank k sums that slot of all ranks, and puts the
result into its own slot k, from which all ranks read it after a second barrier.

No third barrier is needed: the other ranks' slots are free after the second one, and a
rank writes to its own slot only after the first barrier of the next collective.

Ranks that share a GPU take turns on it, so each barrier costs milliseconds. Buckets
that are ready together are therefore stored side by side, and share their barriers.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dsgd_bench.arrays import Array, Device, cuda
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat
from dsgd_bench.fabric.base import Wait
from dsgd_bench.fabric.gpu.pending_average import PendingAverage
from dsgd_bench.fabric.gpu.window import GpuWindow
from dsgd_bench.fabric.mpi import interrupts
from dsgd_bench.fabric.mpi.group_reducer import GroupReducer

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

MAX_WINDOW_BYTES = 2**29
"""Largest window of a rank. A longer vector takes several rounds."""

SLOT_ALIGNMENT_BYTES = 256


class _Bucket(NamedTuple):
    """A non-blocking all-reduce, and a slot's size for all unawaited ones."""

    x: Array
    form: SixteenBitFormat | None
    is_computed: Callable[[], bool]
    slot_bytes: int


class _Round(NamedTuple):
    """A vector's chunk for each rank, and the chunks' offset in the slots, in bytes."""

    chunks: list[Array]
    offset: int


class IpcCollectives:
    """The collectives of `base.Fabric` for GPU vectors, through CUDA IPC.

    Each operation follows the work on the calling thread's stream, and its result is
    complete when it ends. The window grows to fit the longest vector so far.

    Parameters
    ----------
    fabric : MpiFabric
        A fabric on one host, which keeps the timers and traffic counters.
    private : MpiFabric
        A fabric over the same ranks that runs no other collectives, since a helper
        thread also waits in it.
    """

    def __init__(self, fabric: "MpiFabric", private: "MpiFabric", gpu: Device) -> None:
        self._fabric, self._private, self._gpu = fabric, private, gpu
        self._rank, self._size = fabric.rank, fabric.size
        self._others = [(self._rank + hop) % self._size for hop in range(1, self._size)]
        self._window: GpuWindow | None = None
        self._slot_bytes = 0
        self._reducer: GroupReducer | None = None
        self._started = self._completed = 0  # non-blocking all-reduces
        self._buckets: deque[_Bucket] = deque()  # those that the helper has not begun
        self._unawaited_bytes: deque[int] = deque()  # of each bucket, in a slot
        self._reduced_ahead = 0
        private.nodes()  # uses the job's cache, which is not for helper threads

    def sum(self, x: Array, scale: float = 1.0) -> None:
        """Replace `x` by `scale` times its sum, without updating the ledger."""
        self._wait_until_completed(self._started)
        self._reduce([x], scale, None)

    def average(self, x: Array) -> None:
        """Average `x` over all ranks in place."""
        entered = self._fabric.now()
        self.sum(x, 1 / self._size)
        self._fabric.met(x.nbytes, entered)

    def average_to(self, x: Array, root: int) -> None:  # noqa: ARG002
        """Replace `x` by the average, on all ranks, without updating the ledger."""
        self.sum(x, 1 / self._size)

    def broadcast(self, x: Array, root: int) -> None:
        """Copy `x` of rank `root` to all ranks, without updating the ledger."""
        self._wait_until_completed(self._started)
        if self._size == 1 or not x.size:
            return
        length = self._reserve(-(-x.size // self._size), x.itemsize)
        for start in range(0, x.size, length):
            chunk = x[start : start + length]
            slot = self._slot(root, (root + 1) % self._size, chunk.size, x.dtype)
            if self._rank == root:
                cuda.start_copy(chunk, slot)
            self._meet()
            if self._rank != root:
                cuda.start_copy(slot, chunk)
            self._meet()

    def averaging(
        self, x: Array, form: SixteenBitFormat | None = None
    ) -> PendingAverage:
        """Average `x` on a helper thread during a block, which must not touch `x`.

        With a `form`, the vectors and their mean are rounded to 16 bits.
        """
        return PendingAverage(partial(self._start_average, x, form))

    def _start_average(self, x: Array, form: SixteenBitFormat | None) -> Wait:
        """Start averaging `x`, and return the function that waits for the mean."""
        fabric, entered = self._fabric, self._fabric.now()
        self._reducer = self._reducer or GroupReducer(self._private, self._gpu)
        itemsize = 2 if form else x.itemsize
        self._unawaited_bytes.append(self._fit(-(-x.size // self._size) * itemsize))
        bucket = _Bucket(x, form, cuda.watch_work(), sum(self._unawaited_bytes))
        self._buckets.append(bucket)
        self._reducer.start(self._reduce_buckets)
        self._started = number = self._started + 1
        nbytes = 2 * x.size if form else x.nbytes
        fabric.ledger.training.transfer += fabric.now() - entered

        def wait() -> None:
            if not fabric.broken:
                waiting_since = fabric.now()
                self._wait_until_completed(number)
                fabric.met(nbytes, waiting_since)

        return wait

    def _wait_until_completed(self, count: int) -> None:
        while self._completed < count:
            if cast(GroupReducer, self._reducer).wait(interrupts.POLL_SECONDS):
                self._completed += 1
                self._unawaited_bytes.popleft()
            else:
                interrupts.poll()

    def _reduce_buckets(self) -> None:
        """Average the next bucket, and the following ones that all ranks have ready."""
        if self._reduced_ahead:
            self._reduced_ahead -= 1
            return
        cuda.finish()
        first, count = self._buckets[0], 1
        while count < len(self._buckets):
            following = self._buckets[count]
            if following.form is not first.form or not following.is_computed():
                break
            count += 1
        count = min(self._private.gather(count))
        buckets = [self._buckets.popleft() for _ in range(count)]
        self._reduced_ahead = count - 1
        if self._size > 1:  # so that the window's size does not depend on the timing
            self._reserve(buckets[-1].slot_bytes, 1)
        self._reduce([bucket.x for bucket in buckets], 1 / self._size, first.form)

    def _reduce(
        self, vectors: Sequence[Array], scale: float, form: SixteenBitFormat | None
    ) -> None:
        rounds: list[_Round] = []
        offset = 0
        for x in (vector.reshape(-1) for vector in vectors if vector.size):
            if self._size == 1:
                if form:
                    form.round(x)
                continue
            itemsize = 2 if form else x.itemsize
            length = self._reserve(-(-x.size // self._size), itemsize)
            for start in range(0, x.size, self._size * length):
                if offset + length * itemsize > self._slot_bytes:
                    self._reduce_rounds(rounds, scale, form)
                    rounds, offset = [], 0
                starts = range(start, start + self._size * length, length)
                rounds.append(_Round([x[at : at + length] for at in starts], offset))
                offset += length * itemsize
        if rounds:
            self._reduce_rounds(rounds, scale, form)
        cuda.finish()

    def _reduce_rounds(
        self, rounds: Sequence[_Round], scale: float, form: SixteenBitFormat | None
    ) -> None:
        def slot(rank: int, owner: int, chunk: Array, offset: int) -> NDArray[Any]:
            if form:
                return self._slot(rank, owner, 2 * chunk.size, np.uint8, offset)
            return self._slot(rank, owner, chunk.size, chunk.dtype, offset)

        rank = self._rank
        write: Callable[..., None] = form.encode if form else cuda.start_copy
        read: Callable[..., None] = form.decode if form else cuda.start_copy
        add: Callable[..., None] = form.add if form else _add_exactly
        for chunks, offset in rounds:
            for owner in self._others:
                write(chunks[owner], slot(rank, owner, chunks[owner], offset))
        self._meet()
        for chunks, offset in rounds:
            own = chunks[rank]
            result = slot(rank, rank, own, offset)
            if form:
                write(own, result)
                read(result, own)
            for other in self._others:
                add(slot(other, rank, own, offset), 1.0, own)
            own *= scale
            write(own, result)
        self._meet()
        for chunks, offset in rounds:
            for owner in range(self._size) if form else self._others:
                read(slot(owner, owner, chunks[owner], offset), chunks[owner])

    def all_to_all(self, values: NDArray[Any], out: NDArray[Any]) -> None:
        """Send block k of `values` to rank k and receive its block in `out`."""
        sent, received = self._split(values), self._split(out)
        cuda.start_copy(sent[self._rank], received[self._rank])
        self._exchange(sent, received)

    def all_gather(self, values: NDArray[Any]) -> None:
        """Gather every rank's block of `values` on all ranks, in place."""
        blocks = self._split(values)
        self._exchange([blocks[self._rank]] * self._size, blocks)

    def _split(self, values: NDArray[Any]) -> list[NDArray[Any]]:
        flat, length = values.reshape(-1), values.size // self._size
        return [flat[rank * length :][:length] for rank in range(self._size)]

    def _exchange(
        self, sent: Sequence[NDArray[Any]], received: Sequence[NDArray[Any]]
    ) -> None:
        """Send each other rank its block of `sent`, and receive one from it."""
        entered, block, rank = self._fabric.now(), sent[0], self._rank
        self._wait_until_completed(self._started)
        if self._size > 1 and block.size:
            length = self._reserve(block.size, block.itemsize)
            for start in range(0, block.size, length):
                part = slice(start, start + length)
                layout = block[part].size, block.dtype
                for other in self._others:
                    cuda.start_copy(sent[other][part], self._slot(rank, other, *layout))
                self._meet()
                for other in self._others:
                    arrived = self._slot(other, rank, *layout)
                    cuda.start_copy(arrived, received[other][part])
                self._meet()
        cuda.finish()
        self._fabric.record_block_collective(self._size * block.nbytes, entered)

    def _reserve(self, length: int, itemsize: int) -> int:
        """Fit the slots to chunks of `length`, and return the length of a round's."""
        nbytes = self._fit(length * itemsize)
        if nbytes > self._slot_bytes:
            if self._window:
                self._window.free()
            self._window = GpuWindow(self._private, self._size * nbytes, np.uint8)
            self._slot_bytes = nbytes
        return nbytes // itemsize

    def _fit(self, nbytes: int) -> int:
        """Return the bytes of a slot for `nbytes`, within the largest window."""
        nbytes = min(nbytes, MAX_WINDOW_BYTES // self._size)
        return nbytes + -nbytes % SLOT_ALIGNMENT_BYTES

    def _slot(
        self, rank: int, index: int, length: int, dtype: DTypeLike, offset: int = 0
    ) -> NDArray[Any]:
        """Return `length` elements from byte `offset` of a slot of `rank`."""
        slots = cast(NDArray[Any], cast(GpuWindow, self._window).within_reach(rank))
        start = index * self._slot_bytes
        return slots[start + offset : start + self._slot_bytes].view(dtype)[:length]

    def _meet(self) -> None:
        """Wait until the GPU work of all ranks has finished."""
        cuda.finish()
        self._private.barrier()

    def close(self) -> None:
        """End the helper thread and free the window; collective."""
        if self._reducer:
            self._reducer.close()
        if self._window:
            self._window.free()


def _add_exactly(values: NDArray[Any], weight: float, out: Array) -> None:
    cuda.kernels().axpy(weight, values, out)
