"""Control words and a barrier with CPU atomics, for ranks that are all on one node.

MPI's atomic operations are atomic only with respect to each other; some libraries
implement them with a mutex. So every rank must use `AtomicWordWindow` or none, and it
replaces all of MPI's atomic operations. Only `get` and `put`, which are not atomic,
still go through MPI.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import compiled
from dsgd_bench.arrays.compiled import host_kernels
from dsgd_bench.fabric.mpi.communicator import Communicator
from dsgd_bench.fabric.mpi.node_memory import SharedSegment
from dsgd_bench.fabric.mpi.window import MpiWindow, allocate_shared_window

BARRIER_SPIN_NANOSECONDS = 100_000
"""Time for which a rank with a dedicated core polls a barrier in C. Afterwards it uses
`Communicator.until`, which yields the core and drives MPI progress."""


def has_cpu_atomics() -> bool:
    """Return whether this rank uses the C extension, which provides the atomics."""
    return compiled.current_path() != compiled.NUMPY


class AtomicWordWindow(MpiWindow):
    """`base.WordWindow` in shared memory; the constructor is collective.

    Parameters
    ----------
    fabric : Communicator
        This rank's communicator, whose ranks are all on one node.
    count : int
        Number of words on this rank, initialized to zero.
    """

    def __init__(self, fabric: Communicator, count: int) -> None:
        ranks = frozenset(range(fabric.size))
        super().__init__(
            fabric, count, np.dtype(np.int64), allocate_shared_window, ranks
        )
        # C acquires the buffer of a memoryview faster than that of an array
        self._words = {
            rank: words.data
            for rank, words in self._mapped.items()
            if words is not None
        }

    def add(self, value: int, rank: int, index: int) -> int:
        return host_kernels.atomic_add(self._words[rank], index, value)

    def adding(self, value: int, rank: int, index: int) -> Callable[[], int | None]:
        new_value = self.add(value, rank, index) + value
        return lambda: new_value

    def read(self, rank: int, index: int) -> int:
        return host_kernels.atomic_read(self._words[rank], index)

    def compare_and_swap(self, old: int, new: int, rank: int, index: int) -> int:
        return host_kernels.atomic_compare_and_swap(self._words[rank], index, old, new)

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        host_kernels.atomic_fetch(self._words[rank], part.start, out)

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        for index, value in enumerate(values.tolist(), part.start):
            self.add(value, rank, index)

    def rest(self, rank: int, index: int, seen: int, seconds: float) -> None:
        del rank, index, seen  # only another attempt can detect a change
        # the awaited rank may be flushing a transfer that needs this rank to enter MPI
        self._fabric.drive_progress()
        self._fabric.pause(seconds)

    def free(self) -> None:
        self._words.clear()  # no view may outlive the memory
        super().free()


class AtomicBarrier:
    """A barrier that counts arrivals in one shared word; the constructor is collective.

    The count only grows. It first reaches k times the number of ranks when every rank
    has arrived k times, because no rank leaves its k-th barrier before then.

    Parameters
    ----------
    fabric : Communicator
        This rank's communicator, whose ranks are all on one node.
    """

    def __init__(self, fabric: Communicator) -> None:
        self._segment = SharedSegment(fabric.comm, 1, np.int64)
        self._arrivals = self._segment.vectors[0].data
        self._until, self._size, self._expected = fabric.until, fabric.size, 0
        self._spin = 0 if fabric.oversubscribed else BARRIER_SPIN_NANOSECONDS

    def __call__(self) -> None:
        """Wait until all ranks have arrived and their earlier stores are visible."""
        self._expected += self._size
        host_kernels.atomic_add(self._arrivals, 0, 1)
        if not host_kernels.atomic_await(self._arrivals, 0, self._expected, self._spin):
            self._until(self._all_arrived)

    def _all_arrived(self) -> bool:
        return host_kernels.atomic_read(self._arrivals, 0) >= self._expected

    def close(self) -> None:
        """Free the shared word; collective."""
        self._arrivals.release()
        self._segment.free()
