"""Collectives among the GPUs of one host without NCCL, on a window in GPU memory.

Each rank's window has one slot per rank. In an all-reduce, a rank puts chunk k of its
vector into slot k. After a barrier, rank k sums that slot of all ranks, and puts the
result into its own slot k, from which all ranks read it after a second barrier.

No third barrier is needed: the other ranks' slots are free after the second one, and a
rank writes to its own slot only after the first barrier of the next collective.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, cast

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
        private.nodes()  # uses the job's cache, which is not for helper threads

    def sum(self, x: Array, scale: float = 1.0) -> None:
        """Replace `x` by `scale` times its sum, without updating the ledger."""
        self._wait_until_completed(self._started)
        self._reduce(x, scale, None)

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
        self._reducer.start(partial(self._reduce, x, 1 / self._size, form))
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
            else:
                interrupts.poll()

    def _reduce(self, x: Array, scale: float, form: SixteenBitFormat | None) -> None:
        x = x.reshape(-1)
        if self._size > 1 and x.size:
            length = self._reserve(-(-x.size // self._size), 2 if form else x.itemsize)
            for start in range(0, x.size, self._size * length):
                starts = range(start, start + self._size * length, length)
                self._reduce_chunks([x[at : at + length] for at in starts], scale, form)
        elif form:
            form.round(x)
        cuda.finish()

    def _reduce_chunks(
        self, chunks: Sequence[Array], scale: float, form: SixteenBitFormat | None
    ) -> None:
        def slot(rank: int, owner: int) -> NDArray[Any]:
            if form:
                return self._slot(rank, owner, 2 * chunks[owner].size, np.uint8)
            return self._slot(rank, owner, chunks[owner].size, own.dtype)

        rank, own = self._rank, chunks[self._rank]
        write: Callable[..., None] = form.encode if form else cuda.start_copy
        read: Callable[..., None] = form.decode if form else cuda.start_copy
        add: Callable[..., None] = form.add if form else _add_exactly
        for owner in self._others:
            write(chunks[owner], slot(rank, owner))
        self._meet()
        result = slot(rank, rank)
        if form:
            write(own, result)
            read(result, own)
        for other in self._others:
            add(slot(other, rank), 1.0, own)
        own *= scale
        write(own, result)
        self._meet()
        for owner in range(self._size) if form else self._others:
            read(slot(owner, owner), chunks[owner])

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
        nbytes = min(length * itemsize, MAX_WINDOW_BYTES // self._size)
        nbytes += -nbytes % SLOT_ALIGNMENT_BYTES
        if nbytes > self._slot_bytes:
            if self._window:
                self._window.free()
            self._window = GpuWindow(self._private, self._size * nbytes, np.uint8)
            self._slot_bytes = nbytes
        return nbytes // itemsize

    def _slot(
        self, rank: int, index: int, length: int, dtype: DTypeLike
    ) -> NDArray[Any]:
        """Return the first `length` elements of a slot in the window of `rank`."""
        slots = cast(NDArray[Any], cast(GpuWindow, self._window).within_reach(rank))
        start = index * self._slot_bytes
        return slots[start : start + self._slot_bytes].view(dtype)[:length]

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
