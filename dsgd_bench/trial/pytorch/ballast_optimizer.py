"""A PyTorch optimizer for a vector with ballast."""

from typing import Any

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.trial.ballast import BallastedProblem
from dsgd_bench.trial.pytorch.trial_optimizer import TorchOptimizer


class BallastedTorchOptimizer(TorchOptimizer):
    """Updates only the trained model, because its rule may depend on tensor shapes."""

    def __init__(
        self, settings: OptimizerSpec, problem: BallastedProblem, *arguments: Any
    ) -> None:
        super().__init__(settings, problem.trained, *arguments)
        self._positions = problem.positions
        like = problem.trained.initial()
        # Separate buffers, because `descend` may run during `update`.
        self._update_buffers = [prefaulted_like(like) for _ in range(2)]
        self._descend_buffers = [prefaulted_like(like) for _ in range(2)]

    @property
    def learning_rates(self) -> list[tuple[slice, float]]:
        """Parts of the long vector, each with its current learning rate."""
        stride, length = self._positions.step, self._update_buffers[0].size
        rates = []
        for part, lr in super().learning_rates:
            start, stop, _ = part.indices(length)
            rates.append((slice(stride * start, stride * stop), lr))
        return rates

    def update(self, x: Array, g: Array) -> None:
        model, gradient = self._update_buffers
        model[...], gradient[...] = x[self._positions], g[self._positions]
        super().update(model, gradient)
        x[self._positions] = model

    def descend(self, x: Array, g: Array, scale: float = 1.0) -> None:
        model, gradient = self._descend_buffers
        model[...], gradient[...] = x[self._positions], g[self._positions]
        super().descend(model, gradient, scale)
        x[self._positions] = model
