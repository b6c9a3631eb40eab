"""A problem that tries every constant step size in one run.

An elementwise algorithm treats the coordinates of its model independently. The model
can therefore hold many copies of a scalar problem, each of which scales its gradient by
its own step size. Both objectives are 1-smooth, and start at x = 1:

    quadratic    f = x^2 / 2         its gradient is unbounded
    non-convex   f = sin(x)^2 / 2    concave at the start; its gradient is at most 1/2
"""

from math import inf, prod

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, rng
from dsgd_bench.problems.base import ReadyCallback
from dsgd_bench.problems.message import MessageProblem

OBJECTIVES = ("quadratic", "non-convex")

NOISE_LEVELS = (0, 1)
"""Standard deviations of the Gaussian noise in a gradient."""

STEP_SIZES = (2.0 ** -np.linspace(0, 11, 34)).astype(np.float32)

NOISY_COPIES = 128
"""Copies with independent noise, whose mean estimates the theorems' expectation."""

SHAPE = len(OBJECTIVES), len(STEP_SIZES), 1 + NOISY_COPIES
"""Layout of the model; the first copy has no noise."""

MIN_GRADIENT, MAX_GRADIENT = 1e-12, 1e3
"""Limits that keep converged copies from underflow, and diverged ones finite."""


class StepLadder(MessageProblem):
    """Both objectives at all step sizes and noise levels, for a learning rate of 1."""

    def __init__(self, seed: int) -> None:
        super().__init__(dimension=prod(SHAPE))
        self._random = rng.generator(seed, "gradient noise")
        self._squared_norms = np.zeros((len(NOISE_LEVELS), *SHAPE[:2]))
        self._best_means: list[NDArray[np.float64]] = []

    @property
    def gradient_count(self) -> int:
        """The number of gradients that all workers have computed."""
        return len(self._best_means)

    def initial(self) -> Array:
        return np.ones(self.dimension, self.dtype)

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Record the true gradient at `x`, and write each copy's noisy step."""
        model, g = x.reshape(SHAPE), out.reshape(SHAPE)
        g[0] = np.clip(model[0], -MAX_GRADIENT, MAX_GRADIENT)
        g[1] = np.sin(2 * model[1]) / 2
        exact, noisy = g[..., 0], g[..., 1:]
        exact[np.abs(exact) < MIN_GRADIENT] = 0

        self._squared_norms[0] += exact**2
        self._squared_norms[1] += np.einsum("ijk,ijk->ij", noisy, noisy) / NOISY_COPIES
        smallest = self._squared_norms.min(axis=-1)
        self._best_means.append(smallest / (self.gradient_count + 1))

        noisy += self._random.standard_normal(NOISY_COPIES, np.float32)
        g *= STEP_SIZES[:, None]
        return super().gradient(x, indices, out, ready)

    def count_gradients(self, objective: str, noise: int, target: float) -> float:
        """Return the gradients after which the best step size always meets `target`.

        The target applies to the squared norm of the true gradient, averaged over all
        models that the workers have read. The count is infinite if the run misses it.
        """
        index = NOISE_LEVELS.index(noise), OBJECTIVES.index(objective)
        count = self.gradient_count
        while count and self._best_means[count - 1][index] <= target:
            count -= 1
        return count + 1 if count < self.gradient_count else inf
