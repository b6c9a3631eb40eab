"""The confidence interval of a speedup, which alone decides whether a side wins.

Runs with the same seed share their data, initial model and slowdowns, so each seed
gives one ratio of two times. With the mean d and the standard deviation s of the n log
ratios, the interval is exp(d ± h), where h² = t² s² / n + (ln allowance)².
"""

import math
import statistics
from collections.abc import Sequence
from enum import Enum
from functools import cache
from typing import NamedTuple

import numpy as np

from dsgd_bench.analysis.stats.medians import CONFIDENCE

TUNING_ALLOWANCE = 1.1
"""The factor by which imperfect learning rates may have moved a speedup. Further seeds
do not reduce that error."""

SHIPPED_ALLOWANCE = 1.05
"""The allowance for the learning rates of our own, longer searches."""

NO_ALLOWANCE = 1.0
"""The allowance where no tuning could change the ratio, as between two jobs."""

MIN_SEEDS, PRECISION = 4, 1.2
"""After these seeds, further ones are added only while the interval spans more than
this factor each way. An end that depended on its position would name false winners."""

MINOR_GAIN = 1.2
"""If an interval includes 1 and ends below this speedup, all-reduce is advised."""

LOG_DIGITS, MAX_FACTOR = 12, 1e6
"""The decimal places of a log ratio, and the factor from which there is no interval."""


class Significance(Enum):
    """The position of an interval relative to 1.

    The values are written to the ``told`` column of CSV and JSON files, which scripts
    parse. Text for people uses `label`.
    """

    FASTER = "faster"
    SLOWER = "slower"
    INCONCLUSIVE = "cannot be told yet"

    @property
    def label(self) -> str:
        """The result for display: "faster", "slower" or "inconclusive"."""
        return "inconclusive" if self is Significance.INCONCLUSIVE else self.value


class SpeedupInterval(NamedTuple):
    """The geometric mean of some ratios, and the factor of its 95 % interval."""

    speedup: float
    factor: float

    @property
    def bounds(self) -> tuple[float, float]:
        """The lower and the upper end; 0 and infinity for a single ratio."""
        return self.speedup / self.factor, self.speedup * self.factor


def estimate_speedup(
    ratios: Sequence[float],
    *,
    allowance: float = TUNING_ALLOWANCE,
    comparisons: int = 1,
    shared_error: float = 0.0,
) -> SpeedupInterval:
    """Return Student's interval for one positive, finite ratio per seed.

    Parameters
    ----------
    allowance : float
        The factor by which the tuning may have moved all ratios.
    comparisons : int
        Number of intervals that must all hold, or from which this one was selected.
        They share the error rate equally (Bonferroni).
    shared_error : float
        The standard error of a measurement that is part of every log ratio.
    """
    # Rounding errors must not separate equal times.
    logarithms = [round(math.log(ratio), LOG_DIGITS) for ratio in ratios]
    count, factor = len(logarithms), math.inf
    if count > 1:
        error = math.hypot(statistics.stdev(logarithms) / count**0.5, shared_error)
        factor = compute_factor(error, count, allowance, comparisons)
    return SpeedupInterval(math.exp(statistics.fmean(logarithms)), factor)


def compute_factor(
    error: float, count: int, allowance: float, comparisons: int
) -> float:
    """Return exp(h), given the standard error of the mean of `count` log ratios."""
    quantile = t_quantile(count - 1, 1 - (1 - CONFIDENCE) / comparisons)
    half_width = math.hypot(quantile * error, math.log(allowance))
    return math.exp(half_width) if half_width < math.log(MAX_FACTOR) else math.inf


@cache
def t_quantile(degrees: int, confidence: float = CONFIDENCE) -> float:
    """Return t such that Student's distribution has `confidence` between -t and t."""
    # With t = sqrt(degrees) tan(a), the density of a is cos(a)^(degrees - 1), scaled.
    angles = np.linspace(0.0, math.pi / 2, 20_001)
    density = np.cos((angles[1:] + angles[:-1]) / 2) ** (degrees - 1)
    mass = np.concatenate([[0.0], np.cumsum(density)])
    angle = float(np.interp(confidence * mass[-1], mass, angles))
    return math.sqrt(degrees) * math.tan(angle)
