"""Thread pool that parallelizes each layer on the host.

Multithreaded BLAS does not speed up the narrow matrix products of a convolution. Its
threads synchronize thousands of times per gradient, and the work between the products
remains serial. Instead, each layer divides images or channels among the threads, which
synchronize once per layer and pass. NumPy releases the GIL in its inner loops. The
division depends only on the thread count, so results are reproducible bit for bit for
a given count.
"""

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, nullcontext
from functools import cache, cached_property, partial
from typing import Any, TypeVar

import numpy as np
from threadpoolctl import ThreadpoolController

from dsgd_bench.host import environment

T = TypeVar("T")


class ThreadPool:
    """A thread pool that processes the parts of a layer in parallel.

    Parameters
    ----------
    count : int
        Number of threads, including the caller. The others start on first use.
    """

    def __init__(self, count: int) -> None:
        self.count = count
        # Overflow is expected on divergence. Threads do not inherit NumPy's errstate.
        ignore_overflow = partial(np.seterr, over="ignore", invalid="ignore")
        self._executor = ThreadPoolExecutor(
            max(1, count - 1), initializer=ignore_overflow
        )

    def split(self, items: Sequence[T]) -> list[Sequence[T]]:
        """Split `items` into at most `count` contiguous, non-empty chunks."""
        n, count = len(items), min(len(items), self.count)
        return [items[k * n // count : (k + 1) * n // count] for k in range(count)]

    def run_parallel(self, work: Callable[[int, T], None], parts: Sequence[T]) -> None:
        """Call ``work(k, parts[k])`` for each k in parallel, and wait for all calls.

        Parameters
        ----------
        work : callable
            Must not write to memory that another call reads or writes.
        parts : sequence
            At most `count` work items.
        """
        futures = [
            self._executor.submit(work, k, parts[k]) for k in range(1, len(parts))
        ]
        try:
            work(0, parts[0])
        finally:
            wait(futures)  # the other threads keep writing even if this one failed
        for future in futures:
            future.result()

    def single_threaded_blas(self) -> AbstractContextManager[Any]:
        """Return a context manager that limits BLAS to one thread."""
        if self.count == 1:
            return nullcontext()
        limit: AbstractContextManager[Any] = self._libraries.limit(
            limits=1, user_api="blas"
        )
        return limit

    @cached_property
    def _libraries(self) -> ThreadpoolController:
        return ThreadpoolController()


@cache
def shared_pool() -> ThreadPool:
    """Return the process-wide pool, sized to the configured BLAS thread count."""
    return ThreadPool(environment.thread_count())
