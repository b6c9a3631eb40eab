"""Evaluation of only the final model of a simulated trial, which may be stopped early.

A pass over the held-out set can cost as much as a hundred steps. While the trial runs,
it is therefore judged by the mini-batch losses, which the workers compute anyway.
"""

import math
from collections.abc import Callable, Sequence

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.problems import Problem
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial.scoring.live_evaluation import LiveEvaluation
from dsgd_bench.trial.scoring.target_search import EvaluationPoint

INTERVALS = 20
"""Number of equal parts of the budget over which mini-batch losses are averaged."""

StopRule = Callable[[Sequence[float]], bool]
"""Takes `FinalEvaluation.history` so far, and returns whether to end the trial."""


class FinalEvaluation(LiveEvaluation):
    """A `LiveEvaluation` without a loss curve, for a budget that is not in seconds.

    Attributes
    ----------
    history : list of float
        The first mini-batch loss, then the mean loss of each completed interval.
    stopped : bool
        Whether the trial was ended by `should_stop`, or because a model diverged.
    """

    def __init__(self, trial: Trial, problem: Problem, should_stop: StopRule) -> None:
        super().__init__(trial, problem, math.nan)
        self.may_end_early, self.stopped = True, False
        self.history: list[float] = []
        self._should_stop = should_stop
        self._per_interval = max(1.0, self._budget_rounds / INTERVALS) * self._workers
        self._gradients, self._losses = 0, list[float]()

    def record(
        self, rank: int, x: Array, steps: int, time: float, *step_values: float
    ) -> bool:
        """Add the loss of a worker's step, which is the first of `step_values`."""
        del time
        if rank >= self._workers or not steps or self.stopped:
            return False
        self._gradients += 1
        if math.isfinite(loss := float(step_values[0])):
            self._losses.append(loss)
        elif not np.isfinite(x).all():
            self.stopped = True
        if self._losses and self._gradients >= len(self.history) * self._per_interval:
            self.history.append(sum(self._losses) / len(self._losses))
            self._losses.clear()
            self.stopped = self.stopped or self._should_stop(self.history)
        return False

    def is_decided(self) -> bool:
        """Return whether the trial should end before its budget does."""
        return self.stopped

    def _visit(self, time: float) -> None:
        if self._final is not None:
            point = EvaluationPoint(self._count, time)
            self._frames[point] = self._latest
            self.average_margins([point])
