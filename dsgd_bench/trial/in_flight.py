"""Gradients of simulated workers, computed together while their virtual time passes.

A model is read when its gradient starts, and the gradient is needed only when its time
is over. By then other workers have started theirs. With small models the calls of NumPy
take far longer than their arithmetic, and one call serves all of these workers.
"""

from dataclasses import dataclass

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.problems.base import Problem, Stackable
from dsgd_bench.problems.shards import Indices

STACK_BYTES = 512 * 1024
"""Memory of the gradients that are computed in one call: it stays in the cache."""

FEWEST = 4
"""Gradients that must fit there; larger ones lose more by copies than calls cost."""


@dataclass(slots=True)
class Started:
    """One gradient: where it goes, and its loss once it is there."""

    out: Array
    loss: float | None = None


class InFlight:
    """The gradients that the workers of one process have started.

    Parameters
    ----------
    problem : Stackable
        Loss and gradient, on the host.
    batch : int
        Samples of every gradient.
    capacity : int
        Gradients that are computed in one call, at most.
    """

    def __init__(self, problem: Stackable, batch: int, capacity: int) -> None:
        self._problem, self._capacity = problem, capacity
        self._models = np.empty((capacity, problem.dimension), problem.dtype)
        self._gradients = np.empty_like(self._models)
        self._batches = np.empty((capacity, batch), np.intp)
        self._started: list[Started] = []

    def start(self, x: Array, indices: Indices, out: Array) -> Started:
        """Read a model and its samples; `out` is written between now and `finish`."""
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
    """Return what computes gradients together; None where they come one by one."""
    if not isinstance(problem, Stackable):
        return None
    model = problem.dimension * problem.dtype.itemsize
    capacity = STACK_BYTES // (2 * model + problem.work_bytes(batch))
    return InFlight(problem, batch, capacity) if capacity >= FEWEST else None
