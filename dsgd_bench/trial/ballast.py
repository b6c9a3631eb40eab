"""Ballast: a small model that is exchanged as one of ``compute.parameters`` elements.

The trained parameters are evenly spaced in a longer vector, so that every bucket, chunk
and server's shard has its share. The other elements are zero and stay zero. Only the
algorithm sees that vector; snapshots and evaluation use the small model.

Where the time of a transfer is computed instead of measured, the vector stays short,
and its bytes are scaled to the emulated size.
"""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, finish
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.collective.bucketed_allreduce import split_evenly
from dsgd_bench.problems.base import (
    Evaluation,
    Problem,
    ProblemExtras,
    ReadyCallback,
    extras_of,
    step_setter,
)
from dsgd_bench.spec.trial import Trial

LAYERS = 32
"""Equal parts in which a gradient becomes ready, as in the standard benchmark."""

MIN_SCALED_LENGTH = 2048
"""Fewest elements of a scaled vector, so that its buckets and shards are about equal."""


def vector_length(trial: Trial, problem: Problem, *, is_scaled: bool) -> int:
    """Return the number of elements in the algorithm's vectors.

    Raises
    ------
    ConfigError
        If the emulated model is smaller than the trained one.
    """
    parameters = trial.compute.parameters or problem.dimension
    if parameters < problem.dimension:
        raise ConfigError(
            f"compute.parameters (--parameters) is {parameters:,}, but the trained "
            f"model already has {problem.dimension:,}: give a larger number, or "
            "remove it"
        )
    if is_scaled:
        return min(parameters, max(problem.dimension, MIN_SCALED_LENGTH))
    return parameters


def with_ballast(trial: Trial, problem: Problem, *, is_scaled: bool) -> Problem:
    """Return the problem as the algorithm of a trial sees it."""
    if not trial.compute.parameters:
        return problem
    return BallastedProblem(problem, vector_length(trial, problem, is_scaled=is_scaled))


class BallastedProblem(ProblemExtras):
    """A `Problem` of `dimension` elements, with the `trained` model at `positions`."""

    fused = True  # the parts are timed by their size, not by the small model's layers

    def __init__(self, trained: Problem, dimension: int) -> None:
        stride = dimension // trained.dimension
        self.trained = trained
        self.positions = slice(0, stride * trained.dimension, stride)
        self.dimension, self.shapes = dimension, ((dimension,),)
        self.dtype, self.data_bytes = trained.dtype, trained.data_bytes
        self.samples, self.held = trained.samples, trained.held
        self.optimum = trained.optimum
        self.set_step = step_setter(trained)
        self._model = trained.initial()
        self._gradient = np.zeros_like(self._model)
        self._layers = split_evenly(0, dimension, min(LAYERS, dimension))[::-1]

    @property
    def labels(self) -> NDArray[np.int64] | None:
        """The classes of the training samples."""
        return self.trained.labels

    def least_batch(self) -> int:
        return extras_of(self.trained).least_batch()

    def initial(self) -> Array:
        """Return the initial model among zeros."""
        x = np.zeros_like(self._model, shape=self.dimension)
        x[self.positions] = self.trained.initial()
        return x

    def extract(self, x: Array) -> Array:
        """Return the trained model in `x`; the next call overwrites the result."""
        if x.size == self._model.size:
            return x
        self._model[...] = x[self.positions]
        return self._model

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write all of `out`, because an algorithm may have used it as scratch."""
        loss = self.trained.gradient(self.extract(x), indices, self._gradient)
        out.fill(0.0)
        out[self.positions] = self._gradient
        finish(out)
        if ready is not None:
            for layer in self._layers:
                ready(layer)
        return loss

    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        """Evaluate the trained models within `models`."""
        return self.trained.evaluate([x[self.positions].copy() for x in models], sample)
