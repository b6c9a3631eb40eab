"""Server-side accumulation of a fixed number of gradients into one mini-batch."""

from typing import Protocol

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.mixing import scaled_sum
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer


class GradientApplier(Protocol):
    """The part of `algorithms.base.Worker` that applies a gradient."""

    def update(self, x: Array, g: Array) -> None:
        """Apply the gradient `g` to the model `x`, in place."""


class MinibatchAccumulator:
    """An accumulator that averages `wanted` gradients, summed in arrival order.

    Parameters
    ----------
    like : array of shape (dim,)
        Template for the shape and dtype of a gradient.
    wanted : int
        Number of gradients per mean.
    state : CheckpointState
        This rank's checkpoint state, in which the partial sum is saved.
    """

    def __init__(self, like: Array, wanted: int, state: CheckpointState) -> None:
        self._wanted = wanted
        self._sum = state.keep_numbered("sum", np.zeros_like(like))
        self._collected = state.keep_numbered("collected", np.zeros(1, np.int64))

    def add(self, gradient: Array) -> Array | None:
        """Add a gradient; if it completes the batch, return the mean and reset.

        The mean is valid until the next call, and the caller may modify it.
        """
        count = self._collected.item(0) + 1
        complete = count >= self._wanted
        terms = (gradient,) if count == 1 else (self._sum, gradient)
        scaled_sum(1 / self._wanted if complete else 1.0, terms, self._sum)
        self._collected[0] = 0 if complete else count
        return self._sum if complete else None

    def answer(
        self, center: ParameterServer, gradient: Array, worker: GradientApplier
    ) -> Array:
        """Accumulate a fresh gradient or drop a stale one; return the server's shard.

        When the batch is complete, its mean is applied to the shard.
        """
        if center.delay:
            center.drop()
        elif (mean := self.add(gradient)) is None:
            center.keep()
        else:
            worker.update(center.part, mean)
        return center.part
