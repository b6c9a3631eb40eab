"""The division of the samples among the workers that are not stragglers.

The h healthy workers divide each global batch B, so that the run takes all-reduce's
steps and differs from it only in time. If shares that differ by one sample would leave
workers waiting for long, all take the same share instead. It then alternates between
the two integers next to B / h, and the global batch is B on average.

With ``compute.keep_batch`` each takes its usual batch, as in a job of h workers.
"""

import math
from collections.abc import Callable, Collection

import numpy as np
from numpy.typing import NDArray

Indices = NDArray[np.intp]

MAX_IMBALANCE = 1.1
"""Largest share, over the mean share, up to which the global batches are kept."""


class HealthyShare:
    """One worker's part of the sequence of global batches; empty for a straggler."""

    def __init__(
        self,
        rank: int,
        workers: int,
        stragglers: Collection[int],
        batch: int,
        accumulation: int,
        *,
        keep_batch: bool = False,
    ) -> None:
        self._healthy = workers - len(stragglers)
        self._place = rank - sum(straggler < rank for straggler in stragglers)
        self._is_straggler = rank in stragglers
        self._total, self._accumulation = workers * batch, accumulation
        self._step_total = self._healthy * batch if keep_batch else self._total
        mean_share = self._total / self._healthy
        is_even = math.ceil(mean_share) <= MAX_IMBALANCE * mean_share
        self._keeps_global_batches = is_even and not keep_batch

    def count(self, step: int) -> int:
        """Return the samples in each micro-batch of a step."""
        if self._is_straggler:
            return 0
        turn = self._place if self._keeps_global_batches else step
        return self._count_before(turn + 1) - self._count_before(turn)

    def select(
        self, global_batch: Callable[[int], Indices], micro_batch: int
    ) -> Indices:
        """Return the samples of a micro-batch, which may span two global batches."""
        step, part = divmod(micro_batch, self._accumulation)
        count = self.count(step)
        if self._keeps_global_batches:
            return global_batch(micro_batch)[self._count_before(self._place) :][:count]
        taken = self._accumulation * self._count_before(step) + part * count
        number, start = divmod(taken * self._healthy + self._place * count, self._total)
        indices = global_batch(number)[start : start + count]
        if missing := count - len(indices):
            return np.concatenate([indices, global_batch(number + 1)[:missing]])
        return indices

    def _count_before(self, turn: int) -> int:
        return turn * self._step_total // self._healthy
