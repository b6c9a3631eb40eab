"""The extent of evaluation: sample size, points of the loss curve, workers evaluated.

It follows from the study and from counts of samples, never from how long evaluation
takes, so it is the same on every rank and for every algorithm.
"""

import math

from msgspec import Struct

from dsgd_bench.problems import Problem
from dsgd_bench.spec.trial import MeasureSpec

SHARE = 0.2
"""Share of a trial that evaluation may take, if that leaves `LEAST` points."""

PASSES = 3
"""Cost of a sample's gradient, in forward passes."""

LEAST = 11
"""Points of the loss curve that are evaluated in any case."""

BISECTION = 10
"""Evaluations that are set aside for locating the target by bisection."""

OWN = 2
"""Curve points at which workers' own models are evaluated on a sample."""

WORKERS, FEWER = 64, 8
"""Simulated workers whose own models are evaluated, about; exactly and on a sample."""


class Extent(Struct, frozen=True):
    """How much is evaluated; by default, everything.

    Attributes
    ----------
    sample : int
        Training samples that losses are estimated on; 0 for all.
    points, own : float
        Upper limits on the points of the loss curve, and on those among them at which
        the workers' own models are evaluated.
    workers : int
        Approximate number of simulated workers whose own models are evaluated.
    """

    sample: int = 0
    points: float = math.inf
    own: float = math.inf
    workers: int = WORKERS

    def intervals(self, measure: MeasureSpec) -> int:
        """Return the number of equal intervals between the points of the loss curve."""
        return int(min(measure.copies, self.points - 1))

    def includes_workers(self, interval: int, intervals: int) -> bool:
        """Return whether own models are evaluated at the end of an interval."""
        if self.own >= intervals:
            return True
        count = int(self.own)
        return interval in {k * intervals // count for k in range(1, count + 1)}


def extent(measure: MeasureSpec, problem: Problem, gradients: float) -> Extent:
    """Return how much of a trial is evaluated.

    Everything is evaluated if the study asks for it, if a formula gives the loss, or if
    the training set is no larger than the sample.

    Parameters
    ----------
    measure : MeasureSpec
        The study's settings.
    problem : Problem
        The trial's problem.
    gradients : float
        Samples of which all workers together compute gradients.
    """
    if not measure.sample or problem.held is None or problem.samples <= measure.sample:
        return Extent()
    passes = PASSES * gradients * SHARE / (1 - SHARE)
    points = passes / (measure.sample + problem.held) - BISECTION * measure.has_target
    return Extent(measure.sample, max(LEAST, points), OWN, FEWER)
