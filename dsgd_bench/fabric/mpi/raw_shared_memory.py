"""Minimal shared-memory baselines for `bench exchange`.

The exchanges use plain loads and stores within one node, without timers, checks or
options. Views and blocks are prepared in advance. Waiting ranks spin and yield.
"""

import os

import numpy as np
from mpi4py import MPI

from dsgd_bench.arrays import Array, blocks


class RawSharedMemory:
    """Two vectors per rank in a window of ``MPI_Win_allocate_shared``.

    Parameters
    ----------
    comm : MPI.Intracomm
        Ranks of one node. The constructor is collective over them.
    x : array of shape (dim,)
        Initial value of this rank's first vector.
    """

    def __init__(self, comm: MPI.Intracomm, x: Array) -> None:
        self._rank, self._size = comm.rank, comm.size
        self._win = MPI.Win.Allocate_shared(2 * x.nbytes + 64, 8, comm=comm)
        memory = [
            np.asarray(self._win.Shared_query(rank)[0]).view(np.uint8)
            for rank in range(comm.size)
        ]
        self._words = [part[:8].view(np.int64) for part in memory]
        first = [part[64 : 64 + x.nbytes].view(x.dtype) for part in memory]
        second = [
            part[64 + x.nbytes : 64 + 2 * x.nbytes].view(x.dtype) for part in memory
        ]
        self._buffers = (first, second)
        self._scratch, self._weight = np.empty_like(x), np.ones_like(x[:1])
        self._words[self._rank][0] = 0
        first[self._rank][:] = x
        self._barrier_count = self._mix_count = 0
        self._win.Lock_all(MPI.MODE_NOCHECK)
        comm.Barrier()
        n, size = self._size, x.size
        local_slice = slice(size * self._rank // n, size * (self._rank + 1) // n)
        parts = [vector[local_slice] for vector in first]
        self._parts = [[part[block] for part in parts] for block in blocks(parts[0])]
        self._pairs = [
            (first[self._rank][block], first[(self._rank + 1) % n][block])
            for block in blocks(x)
        ]

    def barrier(self) -> None:
        """Wait for all ranks."""
        self._barrier_count += 1
        self._win.Sync()
        self._words[self._rank][0] = self._barrier_count
        for word in self._words:
            while word.item(0) < self._barrier_count:
                os.sched_yield()
        self._win.Sync()

    def mean(self) -> None:
        """Set x_i <- (1/n) sum_j x_j; each rank averages one slice of all vectors."""
        self.barrier()
        for first, *others in self._parts:
            for other in others:
                np.add(first, other, out=first)
            for other in others:
                np.multiply(first, 1 / self._size, out=other)
            np.multiply(first, 1 / self._size, out=first)
        self.barrier()

    def pair(self) -> None:
        """Set x_i, x_j <- (x_i + x_j) / 2, where i is this rank and j the next one."""
        for local, remote in self._pairs:
            np.add(local, remote, out=local)
            np.multiply(local, 0.5, out=remote)
            np.multiply(local, 0.5, out=local)

    def push(self, ranks: tuple[int, ...]) -> None:
        """Run `mix` and divide by a push-sum weight of 1 into a separate vector."""
        self.mix(ranks, self._scratch)

    def mix(self, ranks: tuple[int, ...], z: Array | None = None) -> None:
        """Average the vectors of `ranks` into this rank's spare buffer.

        If `z` is given, it receives the result divided by a push-sum weight of 1.
        """
        self.barrier()
        old = self._buffers[self._mix_count % 2]
        new = self._buffers[(self._mix_count + 1) % 2]
        self._mix_count += 1
        out = new[self._rank]
        for part in blocks(out):
            total = out[part]
            np.add(old[ranks[0]][part], old[ranks[1]][part], out=total)
            for rank in ranks[2:]:
                np.add(total, old[rank][part], out=total)
            np.multiply(total, 1 / len(ranks), out=total)
            if z is not None:
                np.divide(total, self._weight, out=z[part])

    def close(self) -> None:
        """Free the window; collective."""
        self._win.Unlock_all()
        self._parts.clear()
        self._pairs.clear()
        self._words.clear()
        self._buffers = ([], [])
        self._win.Free()
