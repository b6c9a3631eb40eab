"""The confidence interval of a speedup, from paired runs of two tuned algorithms."""

import math
import statistics
from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis.stats.calibration import t_quantile

TUNING_ALLOWANCE = 1.1
"""The factor by which imperfect learning rates may have moved a speedup. Further seeds
do not reduce that error."""


class SpeedupInterval(NamedTuple):
    """The geometric mean of some ratios, and the factor of its 95 % interval."""

    speedup: float
    factor: float

    @property
    def bounds(self) -> tuple[float, float]:
        """The lower and the upper end."""
        return self.speedup / self.factor, self.speedup * self.factor


def estimate_speedup(ratios: Sequence[float]) -> SpeedupInterval:
    """Return Student's interval for one ratio per seed, widened for the tuning."""
    logarithms = [math.log(ratio) for ratio in ratios]
    count, error = len(logarithms), math.inf
    if count > 1:
        error = t_quantile(count - 1) * statistics.stdev(logarithms) / math.sqrt(count)
    half_width = math.hypot(error, math.log(TUNING_ALLOWANCE))
    return SpeedupInterval(math.exp(statistics.fmean(logarithms)), math.exp(half_width))
