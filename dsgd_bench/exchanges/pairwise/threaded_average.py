"""Averaging of host vectors on several cores, which are idle while a GPU trains."""

from concurrent.futures import ThreadPoolExecutor

import numpy as np

from dsgd_bench.arrays import Array, average
from dsgd_bench.host import placement
from dsgd_bench.spec.network import AVERAGING_CORES

MIN_THREAD_BYTES = 2**20
"""Smallest part of a vector that is worth handing to another thread."""


class ThreadedAverage:
    """`arrays.average` on up to `AVERAGING_CORES` of this process's cores."""

    def __init__(self) -> None:
        self._cores = min(AVERAGING_CORES, len(placement.allowed_cpus()))
        self._pool = ThreadPoolExecutor(AVERAGING_CORES)  # it starts threads on demand

    def __call__(self, x: Array, y: Array) -> None:
        """Compute ``y <- (x + y) / 2`` in place."""
        count = min(self._cores, y.nbytes // MIN_THREAD_BYTES)
        if count <= 1:
            average(x, y)
            return
        parts = np.array_split(x, count), np.array_split(y, count)
        list(self._pool.map(average, *parts))

    def close(self) -> None:
        """End the threads."""
        self._pool.shutdown()
