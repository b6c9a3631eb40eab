"""Ballast: a small model that is exchanged as one of ``compute.parameters`` elements.

The trained parameters are evenly spaced in a longer vector, so that every bucket, chunk
and server's shard has its share. The other elements are zero and stay zero. Only the
algorithm sees that vector; snapshots and evaluation use the small model.

Where the time of a transfer is computed instead of measured, the vector stays short,
and its bytes are scaled to the emulated size.

That holds in the simulator, which charges updates only if the network has
``update.rate``. It also holds on one host's CPUs if all links have a bandwidth limit;
updates then have the small size. Elsewhere, transfers and updates have the whole size.

The gradient becomes ready in 32 equal parts during the last two thirds of its time.
"""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, finish, on_gpu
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
"""Fewest elements of a scaled vector, for buckets and shards of about equal size."""


def scales_bytes(trial: Trial, *, one_host: bool) -> bool:
    """Return whether the bytes of a short vector are scaled to the emulated size.

    This suits a simulation, and one host whose links are all throttled in software.
    Long vectors would there only make the ranks compete for the host's memory bus.
    """
    if trial.network is not None:
        return True
    links = trial.slowdown.links
    throttles_all = links.bandwidth > 0 and not (links.ranks or links.pairs)
    has_real_transfers = trial.ranks_per_worker > 1 or trial.compute.device != "cpu"
    return one_host and throttles_all and not has_real_transfers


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


def trained_problem(problem: Problem) -> Problem:
    """Return a problem without its ballast, if it has any."""
    return problem.trained if isinstance(problem, BallastedProblem) else problem


def strip_ballast(problem: Problem, x: Array) -> Array:
    """Return a copy of the trained model in `x`, or `x` itself if it has no ballast."""
    if isinstance(problem, BallastedProblem) and x.size > problem.trained.dimension:
        return x[problem.positions].copy()
    return x


def add_ballast(problem: Problem, model: Array) -> Array:
    """Return the trained `model` as a vector of `problem`, on the model's device."""
    if not isinstance(problem, BallastedProblem):
        return model
    x = np.zeros_like(model, shape=problem.dimension)
    x[problem.positions] = model
    return x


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
        self.evaluated_samples = extras_of(trained).evaluated_samples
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
        return add_ballast(self, self.trained.initial())

    def view(self, x: Array) -> Array:
        """Return the trained model in `x` as a source for `arrays.copy`."""
        return self.extract(x) if on_gpu(x) else x[self.positions]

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
        """Compute the gradient; `x` and `out` may both lack the ballast."""
        if out.size == self._gradient.size and ready is None:
            return self.trained.gradient(x, indices, out)
        loss = self.trained.gradient(self.extract(x), indices, self._gradient)
        self.spread(self._gradient, out, ready)
        return loss

    def spread(self, gradient: Array, out: Array, ready: ReadyCallback | None) -> None:
        """Write the trained model's `gradient` to `out`, and report its layers."""
        out.fill(0.0)  # an algorithm may have used it as scratch
        out[self.positions] = gradient
        finish(out)
        if ready is not None:
            for layer in self._layers:
                ready(layer)

    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        """Evaluate the trained models within `models`."""
        return self.trained.evaluate([strip_ballast(self, x) for x in models], sample)
