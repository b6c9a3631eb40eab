"""The confidence interval of a speedup, which alone decides whether a side wins.

Runs with the same seed share their data, initial model and slowdowns, so each seed
gives one ratio of two times. With the mean d and the standard deviation s of the n log
ratios, the interval is exp(d ± h), where h² = t² s² / n + (ln allowance)².
"""

import math
import statistics
from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from dsgd_bench.analysis.stats.calibration import t_quantile
from dsgd_bench.analysis.stats.medians import CONFIDENCE

TUNING_ALLOWANCE = 1.1
"""The factor by which imperfect learning rates may have moved a speedup. Further seeds
do not reduce that error."""

SHIPPED_ALLOWANCE = 1.05
"""The allowance for the learning rates of our own, longer searches."""

NO_ALLOWANCE = 1.0
"""The allowance where no tuning could change the ratio, as between two jobs."""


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

    @property
    def significance(self) -> Significance:
        """Whether the interval is above 1, below 1, or includes it."""
        low, high = self.bounds
        if low > 1:
            return Significance.FASTER
        return Significance.SLOWER if high < 1 else Significance.INCONCLUSIVE


def estimate_speedup(
    ratios: Sequence[float],
    *,
    allowance: float = TUNING_ALLOWANCE,
    comparisons: int = 1,
) -> SpeedupInterval:
    """Return Student's interval for one positive, finite ratio per seed.

    Parameters
    ----------
    allowance : float
        The factor for an error that all ratios share.
    comparisons : int
        Number of intervals that must all hold, or from which this one was selected.
        They share the error rate equally (Bonferroni).
    """
    logarithms = [math.log(ratio) for ratio in ratios]
    count, error = len(logarithms), math.inf
    if count > 1:
        quantile = t_quantile(count - 1, 1 - (1 - CONFIDENCE) / comparisons)
        error = quantile * statistics.stdev(logarithms) / math.sqrt(count)
    half_width = math.hypot(error, math.log(allowance))
    factor = math.exp(half_width) if half_width < math.log(1e100) else math.inf
    return SpeedupInterval(math.exp(statistics.fmean(logarithms)), factor)
