"""Batched computation of the gradients of simulated workers.

A worker's model is read when its gradient starts, but the result is needed only when
the gradient's virtual time has elapsed. By then other workers have started theirs. For
small models, NumPy's call overhead far exceeds the arithmetic, so one vectorized call
computes the gradients of all these workers.
"""

from dataclasses import dataclass

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.problems.base import Problem, Stackable
from dsgd_bench.problems.shards import Indices

STACK_BYTES = 512 * 1024
"""Memory limit for the gradients of one call, chosen to fit in the CPU cache."""

FEWEST = 4
"""Minimum gradients per call; for larger models, copying outweighs the saved calls."""


@dataclass(slots=True)
class Started:
    """A pending gradient: its output array, and its loss once it has been computed."""

    out: Array
    loss: float | None = None


class InFlight:
    """Queue of the gradients that the workers of one process have started.

    Parameters
    ----------
    problem : Stackable
        Loss and gradient, on the host.
    batch : int
        Mini-batch size.
    capacity : int
        Maximum number of gradients computed in one call.
    """

    def __init__(self, problem: Stackable, batch: int, capacity: int) -> None:
        self._problem, self._capacity = problem, capacity
        self._models = np.empty((capacity, problem.dimension), problem.dtype)
        self._gradients = np.empty_like(self._models)
        self._batches = np.empty((capacity, batch), np.intp)
        self._started: list[Started] = []

    def start(self, x: Array, indices: Indices, out: Array) -> Started:
        """Queue a gradient at a copy of `x`; `out` is written by `finish` at latest."""
        row, started = len(self._started), Started(out)
        self._models[row], self._batches[row] = x, indices
        self._started.append(started)
        if row + 1 == self._capacity:
            self._compute()
        return started

    def finish(self, started: Started) -> float:
        """Complete a gradient; return its loss."""
        while started.loss is None:
            self._compute()
        return started.loss

    def _compute(self) -> None:
        rows = slice(len(self._started))
        out = self._gradients[rows]
        losses = self._problem.gradients(self._models[rows], self._batches[rows], out)
        for started, g, loss in zip(self._started, out, losses.tolist(), strict=True):
            started.out[...] = g
            started.loss = loss
        self._started.clear()


def of(problem: Problem, batch: int) -> InFlight | None:
    """Return a queue that batches gradients, or None if batching does not apply."""
    if not isinstance(problem, Stackable):
        return None
    model = problem.dimension * problem.dtype.itemsize
    capacity = STACK_BYTES // (2 * model + problem.work_bytes(batch))
    return InFlight(problem, batch, capacity) if capacity >= FEWEST else None
