"""Raw-MPI baselines for `bench` and `probe`: averaging and ``MPI_Win_create`` windows.

The pairwise averaging is an optimized special case for two ranks, without timers,
counters, back-off or checks. Views, target specifications and buffers are prepared in
advance. Locks busy-wait, since each rank has a dedicated core. The arithmetic uses the
same kernels as the framework.
"""

import time
from dataclasses import dataclass

import numpy as np
from mpi4py import MPI

from dsgd_bench.arrays import Array, Scratch, average, axpy
from dsgd_bench.fabric.mpi import allocation, osc_ucx
from dsgd_bench.fabric.mpi.communicator import Communicator
from dsgd_bench.fabric.mpi.large_counts import check_count

POLL_SECONDS = 1e-3
"""Interval between the polls of an idle rank."""


@dataclass(frozen=True)
class ModelBlock:
    """A block of the model to average, as NumPy views and MPI buffer specifications."""

    local: Array
    remote: Array
    put_buffer: tuple[Array, MPI.Datatype]
    get_buffer: tuple[Array, MPI.Datatype]
    target: tuple[int, int, MPI.Datatype]


class RawAllReduce:
    """Raw-MPI baseline for an SGD step that averages gradients with an all-reduce."""

    def __init__(self, comm: MPI.Intracomm, x: Array) -> None:
        check_count(x.size)
        self._comm, self._sum = comm, np.empty_like(x)
        self._scratch = Scratch(x)

    def step(self, g: Array, x: Array, lr: float) -> None:
        """Move `x` by -(lr / n) sum_i g_i."""
        self._comm.Allreduce(g, self._sum)
        axpy(-lr / self._comm.size, self._sum, x, self._scratch)

    def close(self) -> None:
        """Do nothing, since there are no MPI resources to free."""


class RawPairAverage:
    """Raw-MPI baseline for pairwise averaging in an ``MPI_Win_allocate`` window.

    Parameters
    ----------
    comm : MPI.Intracomm
        Two ranks; collective.
    x : array of shape (dim,)
        Initial model of this rank.
    """

    def __init__(self, comm: MPI.Intracomm, x: Array) -> None:
        check_count(x.size)
        self._rank, self._neighbor = comm.rank, 1 - comm.rank
        self._type = MPI.Datatype.fromcode(x.dtype.char)
        self._models = allocation.allocate(comm, x.nbytes, x.itemsize)
        self._locks = allocation.allocate(comm, 8, 8)
        osc_ucx.keep_serving(self._locks, comm)
        self.memory = np.asarray(self._models.tomemory()).view(x.dtype)
        self.memory[:] = x
        np.asarray(self._locks.tomemory())[:] = 0
        self._received, self._scratch = np.empty_like(x), Scratch(x)
        self._single_block = self.blocks(x.nbytes)
        word = MPI.Datatype.fromcode("l")
        self._previous = np.zeros(1, np.int64)
        self._unlocked = (np.zeros(1, np.int64), 1, word)
        self._locked = (np.full(1, self._rank + 1, np.int64), 1, word)
        self._result = (self._previous, 1, word)
        comm.Barrier()
        self._models.Lock_all(MPI.MODE_NOCHECK)
        self._locks.Lock_all(MPI.MODE_NOCHECK)
        comm.Barrier()

    def blocks(self, nbytes: int) -> list[ModelBlock]:
        """Split the model into blocks of at most `nbytes`, for `average`."""
        size, datatype = self.memory.size, self._type
        length = max(1, nbytes // self.memory.itemsize)
        blocks = []
        for start in range(0, size, length):
            local = self.memory[start : start + length]
            remote = self._received[: local.size]
            target = (start, local.size, datatype)
            blocks.append(
                ModelBlock(local, remote, (local, datatype), (remote, datatype), target)
            )
        return blocks

    def average(self, blocks: list[ModelBlock]) -> None:
        """Set x_0, x_1 <- (x_0 + x_1) / 2 with RMA, holding the locks of both ranks."""
        models, neighbor = self._models, self._neighbor
        self._lock(0)
        self._lock(1)
        models.Sync()
        for block in blocks:
            models.Get(block.get_buffer, neighbor, block.target)
            models.Flush(neighbor)
            average(block.remote, block.local)
            models.Put(block.put_buffer, neighbor, block.target)
        models.Flush(neighbor)
        models.Sync()
        self._unlock(1)
        self._unlock(0)

    def step(self, g: Array, out: Array, lr: float) -> None:
        """Average in one block, then set x <- x - lr g under lock and copy to `out`."""
        self.average(self._single_block)
        self._lock(self._rank)
        self._models.Sync()
        axpy(-lr, g, self.memory, self._scratch)
        out[:] = self.memory
        self._models.Sync()
        self._unlock(self._rank)

    def _lock(self, rank: int) -> None:
        locks, words = self._locks, (self._locked, self._unlocked, self._result)
        locks.Compare_and_swap(*words, rank)
        locks.Flush(rank)
        while self._previous[0]:
            locks.Compare_and_swap(*words, rank)
            locks.Flush(rank)

    def _unlock(self, rank: int) -> None:
        self._locks.Compare_and_swap(self._unlocked, self._locked, self._result, rank)
        self._locks.Flush(rank)

    def close(self) -> None:
        """Free the windows; collective."""
        self._models.Unlock_all()
        self._locks.Unlock_all()
        self.memory = np.zeros(0, self.memory.dtype)  # no view may outlive the memory
        self._models.Free()
        self._locks.Free()


def create_user_memory_window(fabric: Communicator, nbytes: int, unit: int) -> MPI.Win:
    """Create a window over user memory with ``MPI_Win_create``; collective.

    Libraries cannot map such memory into other ranks, so RMA blocks on a busy target
    even within a node. Only the probe uses this window, to show the difference.
    """
    memory = np.zeros(nbytes, np.uint8)  # the window holds a reference
    return MPI.Win.Create(memory, unit, comm=fabric.comm)


def sleeping_barrier(comm: MPI.Intracomm) -> None:
    """Wait in a sleeping barrier that uses almost no CPU or memory bandwidth.

    MPI is still called every `POLL_SECONDS`, so RMA to this rank makes progress.
    """
    request = comm.Ibarrier()
    while not request.Test():
        time.sleep(POLL_SECONDS)
