"""Checksums of AD-PSGD's replicas: a lock's holder finds what the last holder left.

Each holder reads one version of a replica and writes the next, so every version is
written once and read once. A stale get or a lost put reads one version twice.
"""

from collections.abc import Iterator
from zlib import crc32

from dsgd_bench.arrays import Array, blocks
from dsgd_bench.exchanges.integrity.checksums import compare_checksums
from dsgd_bench.exchanges.integrity.sample import choose_sample
from dsgd_bench.fabric.base import Fabric

MIN_SAMPLED_BLOCKS, BLOCKS_PER_SAMPLED_BLOCK = 8, 12
"""A block with a sampled element costs microseconds, so few blocks have one."""


class ReplicaChecksums:
    """One rank's checksums of the replicas that it has locked.

    A rank that holds a partner's lock also holds its own, so only one of its threads
    is here at a time.

    Parameters
    ----------
    replica : array of shape (dim,)
        This rank's initialized replica, in host memory.
    sample : slice
        The elements that may be checked.
    """

    def __init__(self, fabric: Fabric, replica: Array, sample: slice) -> None:
        count = len(blocks(replica))
        if count > MIN_SAMPLED_BLOCKS:
            limit = max(MIN_SAMPLED_BLOCKS, count // BLOCKS_PER_SAMPLED_BLOCK)
            sample = choose_sample(sample, limit)
        self._fabric, self._sample, self._own = fabric, sample, replica[sample]
        self._written, self._read = crc32(self._own.tobytes()), 0
        self._begin_exchange()

    def _begin_exchange(self) -> None:
        self._position = self._sample.start  # of the next sampled element to arrive
        self._fetched = self._returned = 0
        self._result: Array | None = None  # equals the partner's new sample

    def record_lock(self) -> None:
        """Read this rank's replica, whose lock it has just acquired."""
        self._read += crc32(self._own.tobytes())

    def record_mapped(self, replica: Array) -> None:
        """Read a partner's replica, which is about to be averaged in place."""
        self._result = replica[self._sample]
        self._fetched = crc32(self._result.tobytes())

    def record_blocks(
        self, arriving: Iterator[tuple[slice, Array]], *, returns_buffers: bool
    ) -> Iterator[tuple[slice, Array]]:
        """Read and yield consecutive blocks of a partner's replica.

        The caller puts back each block's buffer if `returns_buffers`, and otherwise
        that block of its own replica.
        """
        stop, step = self._sample.stop, self._sample.step
        self._result = None if returns_buffers else self._own
        for block in arriving:
            part, buffer = block
            if self._position >= part.stop or self._position >= stop:
                yield block
                continue
            values = buffer[self._position - part.start : stop - part.start : step]
            self._position += step * values.size
            self._fetched = crc32(values.tobytes(), self._fetched)
            yield block
            if returns_buffers:
                self._returned = crc32(values.tobytes(), self._returned)

    def record_unlock(self, rank: int) -> None:
        """Add the version that the next holder of the lock of `rank` must find."""
        if rank == self._fabric.rank:
            self._written += crc32(self._own.tobytes())
            return
        if self._result is not None:
            self._returned = crc32(self._result.tobytes())
        self._read += self._fetched
        self._written += self._returned
        self._begin_exchange()

    def compare(self) -> None:
        """Read the last version, and compare the ranks' checksums; collective."""
        self.record_lock()
        del self._own  # no view may outlive the memory
        compare_checksums(self._fabric, self._written, self._read)
