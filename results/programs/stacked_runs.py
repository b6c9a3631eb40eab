"""Many training runs of one algorithm in a single simulation.

With emulated gradient times, the order of events does not depend on the models' values,
and the sweep's algorithms treat all elements alike. A vector of several models thus
trains each as if it were alone, and the cost of simulating the events is paid once.
Every model has its own rate, momentum, initial values and order of samples. They share
the random choice of partners.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, cast

import numpy as np
from msgspec import structs

from dsgd_bench import problems
from dsgd_bench.arrays import Array
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import Evaluation, ProblemExtras
from dsgd_bench.spec.trial import MeasureSpec, Trial
from dsgd_bench.study.simulation import simulate_in_memory
from dsgd_bench.trace.sustained import sustained_index
from dsgd_bench.trial.scoring.live_evaluation import LiveEvaluation

FIRST_EPOCHS, GRID_RATIO = 1.5, 1.03
"""The first evaluation, and the ratio of the epochs of successive ones."""

FAR_FACTOR, FAR_STRIDE = 1.8, 5
"""A model at this multiple of the target loss is evaluated at every fifth point."""


class Run(NamedTuple):
    """The settings of one model."""

    lr: float
    momentum: float
    seed: int


class StackedProblem(ProblemExtras):
    """One model per run. Its "gradient" is the run's rate times its momentum buffer."""

    def __init__(self, trial: Trial, runs: Sequence[Run]) -> None:
        inner = problems.make_for(trial)
        self.inner: Any = inner
        self.shape = len(runs), inner.dimension
        self.dimension = math.prod(self.shape)
        self.shapes = ((self.dimension,),)
        self.dtype, self.samples, self.held = inner.dtype, inner.samples, inner.held
        self.labels, self.optimum = inner.labels, inner.optimum
        self.data_bytes = inner.data_bytes
        models, orders = {}, {}
        for seed in {run.seed for run in runs}:
            seeded = structs.replace(trial, seed=seed)
            models[seed] = problems.make_for(seeded).initial()
            orders[seed] = np.random.default_rng(seed).permutation(inner.samples)
        self._initial = np.concatenate([models[run.seed] for run in runs])
        self._orders = np.array([orders[run.seed] for run in runs])
        self._rates = np.array([[run.lr] for run in runs], self.dtype)
        self._momenta = np.array([[run.momentum] for run in runs], self.dtype)
        self._velocities = np.zeros((trial.ranks, *self.shape), self.dtype)
        self._rank = 0

    def initial(self) -> Array:
        """Return the initial models, one after the other."""
        return self._initial.copy()

    def set_step(self, rank: int, _step: int) -> None:
        """Select the rank of the next gradient."""
        self._rank = rank

    def gradient(self, x: Array, indices: Any, out: Array, _ready: None) -> float:
        """Write the steps of all models into `out`."""
        steps = out.reshape(self.shape)
        self.inner.gradients(x.reshape(self.shape), self._orders[:, indices], steps)
        velocity = self._velocities[self._rank]
        velocity *= self._momenta
        velocity += steps
        np.multiply(velocity, self._rates, out=steps)
        return 0.0

    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        """Evaluate the first run's model in each vector."""
        return list(self.inner.evaluate([x[: self.shape[1]] for x in models], sample))


class Curves(LiveEvaluation):
    """The loss of each run's average model against the epochs."""

    def __init__(
        self, trial: Trial, stack: StackedProblem, is_done: Callable[["Curves"], bool]
    ) -> None:
        untargeted = structs.replace(trial, measure=MeasureSpec())
        super().__init__(untargeted, cast(Problem, stack), 0.0, math.inf)
        self._stack, self._is_done, self._ended = stack, is_done, False
        self._target = trial.measure.target_loss or 0.0
        self.epochs: list[float] = []
        self.losses: list[Array] = []
        self.gradients = 0

    def record(self, rank: int, x: Array, steps: int, *_times: float) -> bool:
        """Store a rank's models, and evaluate the averages when they are due."""
        self._latest.models[rank] = x
        self.gradients += steps > 0
        epochs = self.gradients * self._trial.step_batch / self._stack.samples
        due = self.epochs[-1] * GRID_RATIO if self.epochs else FIRST_EPOCHS
        if epochs >= due and self.gradients % self._trial.ranks == 0:
            self.losses.append(self._evaluate_runs())
            self.epochs.append(epochs)
            self._ended = self._ended or self._is_done(self)
        return False

    def _evaluate_runs(self) -> Array:
        means = self._latest.models.mean(axis=0).reshape(self._stack.shape)
        is_complete = len(self.losses) % FAR_STRIDE == 0
        losses = np.zeros(len(means)) if is_complete else self.losses[-1].copy()
        for run in np.flatnonzero(losses < FAR_FACTOR * self._target):
            losses[run] = self._stack.inner.evaluate([means[run]])[0].loss
        return np.nan_to_num(losses, nan=math.inf)

    def is_decided(self) -> bool:
        """Return whether the simulation may end."""
        return self._ended

    def crossings(self) -> Array:
        """Return each run's epochs to the sustained target; infinity if it missed."""
        crossings = []
        for losses in np.transpose(self.losses):
            index = sustained_index(self.epochs, losses - self._target)
            crossings.append(math.inf if index is None else self.epochs[index])
        return np.array(crossings)


def train(
    trial: Trial, runs: Sequence[Run], is_done: Callable[[Curves], bool]
) -> Curves:
    """Simulate the runs until `is_done`, or to the end of the trial's budget.

    The trial must set ``network.wire_bytes``, and must not accumulate. If the runs
    share their momentum, the optimizer applies it. OD-SGD needs that, because its local
    update reads the plain gradient.
    """
    momentum = 0.0
    if len({run.momentum for run in runs}) == 1:
        momentum = runs[0].momentum
        runs = [run._replace(momentum=0.0) for run in runs]
    optimizer = structs.replace(trial.optimizer, lr=1.0, momentum=momentum)
    trial = structs.replace(trial, optimizer=optimizer)
    stack = StackedProblem(trial, runs)
    curves = Curves(trial, stack, is_done)
    with np.errstate(all="ignore"):  # divergence is a valid result
        simulate_in_memory(trial, cast(Problem, stack), curves)
    return curves
