"""The extent of evaluation: sample size, points of the loss curve, workers evaluated.

The extent depends only on the study and on sample counts, never on measured evaluation
time, so it is the same on every rank and for every algorithm.
"""

import math

from msgspec import Struct

from dsgd_bench.problems import Problem
from dsgd_bench.spec.trial import MeasureSpec

SHARE = 0.2
"""Fraction of a trial's work allowed for evaluation, subject to `LEAST` points."""

PASSES = 3
"""Cost of a sample's gradient, in forward passes."""

LEAST = 11
"""Minimum number of points on the loss curve."""

BISECTION = 10
"""Number of evaluations reserved for locating the target by bisection."""

OWN = 2
"""Curve points at which workers' local models are evaluated if losses are sampled."""

WORKERS, FEWER = 64, 8
"""Approximate number of simulated workers evaluated with exact and sampled losses."""


class Extent(Struct, frozen=True):
    """Limits on the amount of evaluation; the default is full evaluation.

    Attributes
    ----------
    sample : int
        Number of training samples on which losses are estimated; 0 for all.
    points, own : float
        Maximum number of points on the loss curve, and maximum number of these at which
        the workers' local models are evaluated.
    workers : int
        Approximate number of simulated workers whose local models are evaluated.
    """

    sample: int = 0
    points: float = math.inf
    own: float = math.inf
    workers: int = WORKERS

    def intervals(self, measure: MeasureSpec) -> int:
        """Return the number of equal intervals between the points of the loss curve."""
        return int(min(measure.copies, self.points - 1))

    def includes_workers(self, interval: int, intervals: int) -> bool:
        """Return whether local models are evaluated at the end of an interval."""
        if self.own >= intervals:
            return True
        count = int(self.own)
        return interval in {k * intervals // count for k in range(1, count + 1)}


def extent(measure: MeasureSpec, problem: Problem, gradients: float) -> Extent:
    """Return the extent of evaluation for a trial.

    Evaluation is unrestricted if the study requests that, if the loss has a closed
    form, or if the training set is no larger than the evaluation sample.

    Parameters
    ----------
    measure : MeasureSpec
        The study's settings.
    problem : Problem
        The trial's problem.
    gradients : float
        Total number of samples that all workers process during training.
    """
    if not measure.sample or problem.held is None or problem.samples <= measure.sample:
        return Extent()
    passes = PASSES * gradients * SHARE / (1 - SHARE)
    points = passes / (measure.sample + problem.held) - BISECTION * measure.has_target
    return Extent(measure.sample, max(LEAST, points), OWN, FEWER)
