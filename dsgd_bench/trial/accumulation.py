"""Gradient accumulation: the mean gradient of the micro-batches of one step.

With k micro-batches per step, micro-batch i of a step has the index ``k * step + i``.
That index selects its samples, its random numbers, its time and its slowdown.
"""

from collections.abc import Callable
from typing import cast

import numpy as np

from dsgd_bench.arrays import Array, finish
from dsgd_bench.problems.base import Problem, ReadyCallback
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial.ballast import BallastedProblem

MicroBatchGradient = Callable[[int, Array, Array, ReadyCallback | None], float]
"""Takes a micro-batch's index, the model, `out` and `ready`; returns the loss."""


def needs_accumulator(trial: Trial) -> bool:
    """Return whether there are gradients to sum; the problem ``message`` has none."""
    return trial.compute.accumulation > 1 and trial.problem.kind != "message"


class Accumulator:
    """The running sum of a rank's gradients, in one vector of the model's size."""

    def __init__(self, problem: Problem, micro_batches: int) -> None:
        self._count = micro_batches
        self._sum = problem.initial()

    def gradient(
        self,
        compute: MicroBatchGradient,
        step: int,
        x: Array,
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write a step's mean gradient to `out`, and return its mean loss.

        Only the last micro-batch reports parts as `ready`, as after DDP's ``no_sync``.
        """
        first, *middle, last = range(self._count * step, self._count * (step + 1))
        loss = compute(first, x, out, None)
        self._sum[...] = out
        for index in middle:
            loss += compute(index, x, out, None)
            self._sum += out
        averaged_from = out.size

        def average_and_report(part: slice) -> None:
            nonlocal averaged_from
            self._average(out, part)
            averaged_from = part.start
            cast(ReadyCallback, ready)(part)

        loss += compute(last, x, out, average_and_report if ready else None)
        self._average(out, slice(0, averaged_from))
        finish(out)
        return loss / self._count

    def _average(self, out: Array, part: slice) -> None:
        values = out[part]
        values += self._sum[part]
        values *= 1 / self._count


class BallastedAccumulator(Accumulator):
    """Sums the trained model's gradients, and adds the ballast once in a step."""

    def __init__(self, problem: BallastedProblem, micro_batches: int) -> None:
        super().__init__(problem.trained, micro_batches)
        self._problem, self._mean = problem, np.zeros_like(self._sum)

    def gradient(
        self,
        compute: MicroBatchGradient,
        step: int,
        x: Array,
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        loss = super().gradient(compute, step, self._problem.extract(x), self._mean)
        self._problem.spread(self._mean, out, ready)
        return loss


def create_accumulator(problem: Problem, micro_batches: int) -> Accumulator:
    """Return the accumulator of a rank that computes its own gradients."""
    if isinstance(problem, BallastedProblem):
        return BallastedAccumulator(problem, micro_batches)
    return Accumulator(problem, micro_batches)
