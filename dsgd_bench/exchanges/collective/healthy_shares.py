"""The division of the samples among the workers that are not stragglers.

The h healthy workers take equal shares, so that none waits for another. If h does not
divide the global batch B, the share alternates between the two integers next to B / h,
and the global batch is B on average.
"""

from collections.abc import Callable, Collection

import numpy as np
from numpy.typing import NDArray

Indices = NDArray[np.intp]


class HealthyShare:
    """One worker's part of the sequence of global batches; empty for a straggler."""

    def __init__(
        self,
        rank: int,
        workers: int,
        stragglers: Collection[int],
        batch: int,
        accumulation: int,
    ) -> None:
        self._healthy = workers - len(stragglers)
        self._place = rank - sum(straggler < rank for straggler in stragglers)
        self._is_straggler = rank in stragglers
        self._total, self._accumulation = workers * batch, accumulation

    def count(self, step: int) -> int:
        """Return the samples in each micro-batch of a step."""
        if self._is_straggler:
            return 0
        return self._count_before(step + 1) - self._count_before(step)

    def select(
        self, global_batch: Callable[[int], Indices], micro_batch: int
    ) -> Indices:
        """Return the samples of a micro-batch, which may span two global batches."""
        step, part = divmod(micro_batch, self._accumulation)
        count = self.count(step)
        taken = self._accumulation * self._count_before(step) + part * count
        number, start = divmod(taken * self._healthy + self._place * count, self._total)
        indices = global_batch(number)[start : start + count]
        if missing := count - len(indices):
            return np.concatenate([indices, global_batch(number + 1)[:missing]])
        return indices

    def _count_before(self, step: int) -> int:
        return step * self._total // self._healthy
