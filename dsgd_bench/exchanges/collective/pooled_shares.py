"""A worker's micro-batches, if balancing divides all samples of a step at once."""

from collections.abc import Callable
from itertools import pairwise

import numpy as np

from dsgd_bench.exchanges.collective.healthy_shares import Indices


class PooledShare:
    """A range of the samples of a step's global batches, cut into micro-batches.

    Parameters
    ----------
    first, samples : int
        The start and the length of the range.
    accumulation : int
        Number of global batches in a step.
    least : int
        The smallest micro-batch. A small share skips its first micro-batches.

    Attributes
    ----------
    sizes : list of int
        The samples in each micro-batch; 0 if it is skipped.
    """

    def __init__(self, first: int, samples: int, accumulation: int, least: int) -> None:
        count = min(accumulation, max(1, samples // least))
        cuts = [first + samples * index // count for index in range(count + 1)]
        parts = [slice(start, stop) for start, stop in pairwise(cuts)]
        skipped = accumulation - count
        self.sizes = [0] * skipped + [part.stop - part.start for part in parts]
        self._parts = parts[:1] * skipped + parts  # loaders cannot read an empty batch

    def select(
        self, global_batch: Callable[[int], Indices], micro_batch: int
    ) -> Indices:
        """Return the samples of a micro-batch, which may span global batches."""
        index = micro_batch % len(self._parts)
        part, first = self._parts[index], micro_batch - index
        total = len(global_batch(first))
        numbers = range(part.start // total, (part.stop - 1) // total + 1)
        pool = np.concatenate([global_batch(first + number) for number in numbers])
        return pool[part.start % total :][: part.stop - part.start]
