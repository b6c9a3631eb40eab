"""The loss curves of stacked runs, from few evaluations."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import numpy as np
from msgspec import structs

from dsgd_bench.arrays import Array
from dsgd_bench.problems import Problem
from dsgd_bench.spec.trial import MeasureSpec, Trial
from dsgd_bench.study.stacked.problem import StackedProblem
from dsgd_bench.trial.scoring.evaluation import metric_sign
from dsgd_bench.trial.scoring.live_evaluation import LiveEvaluation

FIRST_FRACTION, EXPECTED_FRACTION = 0.1, 0.65
"""The search for the crossing begins after this fraction of the budget, or of the
expected epochs if they are known."""

MIN_GROWTH, MAX_GROWTH = 1.07, 1.7
"""Limits on the ratio of the epochs of successive evaluations in that search."""


@dataclass
class Curve:
    """The evaluations of one run's average model, or of its servers' model.

    Attributes
    ----------
    epochs, losses, margins : list of float
        The points, with the loss and `MeasureSpec.margin`; infinite after divergence.
    crossing : float
        Epochs to the target; infinite unless the latest point meets it.
    error : float
        Standard error of the latest loss, if only a sample was evaluated.
    """

    epochs: list[float] = field(default_factory=list)
    losses: list[float] = field(default_factory=list)
    margins: list[float] = field(default_factory=list)
    crossing: float = math.inf
    error: float = 0.0

    @property
    def has_diverged(self) -> bool:
        """Whether the latest loss is above that of the untrained model."""
        return self.losses[-1] > self.losses[0]

    def add(self, epochs: float, loss: float, margin: float) -> None:
        """Append a point, and interpolate the crossing."""
        if not math.isfinite(loss):
            loss = margin = math.inf
        if not margin <= 0:
            self.crossing = math.inf
        elif self.crossing == math.inf:
            self.crossing = epochs
            if self.epochs:
                share = margin / (margin - self.margins[-1])
                self.crossing -= share * (epochs - self.epochs[-1])
        self.epochs.append(epochs)
        self.losses.append(loss)
        self.margins.append(margin)

    def predict_crossing(self) -> float:
        """Extrapolate the last two points, which is early if the curve is convex."""
        now, margin = self.epochs[-1], self.margins[-1]
        if not 0 < margin < math.inf:
            return math.inf
        slope = (self.margins[-2] - margin) / (now - self.epochs[-2])
        remaining = margin / slope if slope > 0 else math.inf
        return min(MIN_GROWTH * now + remaining, MAX_GROWTH * now)


class CurveRecorder(LiveEvaluation):
    """Evaluates each run at fixed points, and more often as it nears the target.

    Parameters
    ----------
    stack : Problem
        The simulated problem, with one run or several.
    curves : sequence of Curve
        Receive the evaluations, one per run.
    intervals : int
        Number of equal intervals of the budget between the fixed points.
    find_end : callable
        Returns the epochs at which the simulation may end, given the curves so far.
    expected : float
        Estimated epochs to the target, which save evaluations; infinite if unknown.
    """

    def __init__(
        self,
        trial: Trial,
        stack: Problem,
        curves: Sequence[Curve],
        *,
        intervals: int,
        find_end: Callable[[], float],
        expected: float,
    ) -> None:
        untargeted = structs.replace(trial, measure=MeasureSpec())
        super().__init__(untargeted, stack, 0.0, math.inf)
        inner = stack.inner if isinstance(stack, StackedProblem) else stack
        self._inner, self._curves, self._find_end = inner, curves, find_end
        self._measure = trial.measure
        self._round_epochs = self._workers * trial.step_batch / inner.samples
        self._rounds = max(1, math.floor(self._budget_rounds))
        self._fixed = {k * self._rounds // intervals for k in range(intervals + 1)}
        first = FIRST_FRACTION if trial.measure.has_target else math.inf
        self._next = np.full(len(curves), first * self._rounds * self._round_epochs)
        if expected < math.inf:
            self._next.fill(EXPECTED_FRACTION * expected)
        self._end, self._has_ended = math.inf, False
        self._gradients = -self._workers  # the first models precede any gradient

    def record(self, rank: int, x: Array, *_unused: float) -> bool:
        """Store a rank's models, and evaluate the runs that are due."""
        self._latest.models[rank] = x
        if rank < self._workers and not self._has_ended:
            self._gradients += 1
            if self._gradients % self._workers == 0:
                self._end_round(self._gradients // self._workers)
        return False

    def is_decided(self) -> bool:
        """Return whether the simulation may end."""
        return self._has_ended

    def _end_round(self, rounds: int) -> None:
        epochs, measure = rounds * self._round_epochs, self._measure
        self._has_ended = epochs >= self._end or rounds >= self._rounds
        is_fixed = self._has_ended or rounds in self._fixed
        due = np.flatnonzero((self._next <= epochs) | is_fixed)
        if not due.size:
            return
        models = self._latest.models
        models = models.reshape(len(models), len(self._curves), -1)[:, due]
        means = models[: self._workers].mean(0)
        if rounds and self._settings.servers:  # each server holds a part of the model
            means = models[self._workers :].sum(0)
        if rounds:
            results = self._inner.evaluate(list(means), measure.sample)
        else:  # runs with the same seed start from the same model
            distinct = {mean.tobytes(): mean for mean in means}
            values = self._inner.evaluate(list(distinct.values()), measure.sample)
            by_model = dict(zip(distinct, values, strict=True))
            results = [by_model[mean.tobytes()] for mean in means]
        sign = metric_sign(self._inner)
        for run, result in zip(due.tolist(), results, strict=True):
            margin = math.inf
            if measure.has_target:
                validation = result.validation_loss, result.metric, sign
                margin = float(
                    measure.margin(result.loss, result.accuracy, *validation)
                )
            self._curves[run].add(epochs, result.loss, margin)
            self._curves[run].error = result.error
            if rounds:
                self._next[run] = self._curves[run].predict_crossing()
        self._end = self._find_end()
        self._has_ended |= all(curve.losses[-1] == math.inf for curve in self._curves)
