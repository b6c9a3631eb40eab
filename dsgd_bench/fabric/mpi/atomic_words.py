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
from dsgd_bench.fabric.mpi import interrupts
from dsgd_bench.fabric.mpi.communicator import Communicator, poll_interval
from dsgd_bench.fabric.mpi.node_memory import SharedSegment
from dsgd_bench.fabric.mpi.window import MpiWindow, allocate_shared_window

BARRIER_SPIN_NANOSECONDS = 100_000
"""Time for which a rank with a dedicated core polls a barrier in C. Afterwards it uses
`Communicator.until`, which yields the core and drives MPI progress."""

MIN_SLEEP_SECONDS = 5e-3
"""Time after which a rank that sleeps on a word drives MPI progress, which the awaited
rank may need. Long waits back off like polls."""


def has_cpu_atomics() -> bool:
    """Return whether this rank uses the C extension, which provides the atomics."""
    return compiled.current_path() != compiled.NUMPY


def wait_for_word(
    fabric: Communicator, words: memoryview, index: int, minimum: int
) -> None:
    """Wait until a word has reached `minimum`; its writer must call `wake_waiters`.

    On shared cores the rank sleeps on a futex, because ``sched_yield`` need not give up
    the core. It polls if it has a dedicated core, or if the system has no futexes.
    """
    started = fabric.now()
    while fabric.oversubscribed:
        seconds = max(MIN_SLEEP_SECONDS, poll_interval(fabric.now() - started))
        reached = host_kernels.atomic_sleep(words, index, minimum, int(1e9 * seconds))
        if reached is None:
            break
        if reached:
            fabric.heartbeats += 1
            return
        fabric.drive_progress()
        interrupts.poll()
    fabric.until(lambda: host_kernels.atomic_read(words, index) >= minimum)


def wake_waiters(fabric: Communicator, words: memoryview, index: int) -> None:
    """Wake the ranks that sleep on a word in `wait_for_word`."""
    if fabric.oversubscribed:
        host_kernels.atomic_wake(words, index)


class AtomicWordWindow(MpiWindow):
    """`WordWindow` and `AwaitableWords` in shared memory; created collectively.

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

    peek = read  # a load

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

    def wait_for(self, rank: int, index: int, minimum: int) -> None:
        """Wait until a word of `rank` has reached `minimum`."""
        wait_for_word(self._fabric, self._words[rank], index, minimum)

    def wake(self, index: int) -> None:
        """Wake the ranks that wait for a word of this rank."""
        wake_waiters(self._fabric, self._words[self._fabric.rank], index)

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
        self._fabric, self._size, self._expected = fabric, fabric.size, 0
        self._spin = 0 if fabric.oversubscribed else BARRIER_SPIN_NANOSECONDS

    def __call__(self) -> None:
        """Wait until all ranks have arrived and their earlier stores are visible."""
        self._expected += self._size
        arrivals, expected = self._arrivals, self._expected
        if host_kernels.atomic_add(arrivals, 0, 1) + 1 == expected:
            wake_waiters(self._fabric, arrivals, 0)
        elif not host_kernels.atomic_await(arrivals, 0, expected, self._spin):
            wait_for_word(self._fabric, arrivals, 0, expected)

    def close(self) -> None:
        """Free the shared word; collective."""
        self._arrivals.release()
        self._segment.free()
