"""Inverse interpolation of a noisy curve (calibration), with a confidence interval.

Each seed gives one value and one whole curve. The interval consists of the positions at
which a paired t-test finds no difference between the value and the curve, as in
Fieller's method. It therefore includes the noise of both, and whatever a seed does to
both alike cancels. The test assumes that these differences are roughly normal.
"""

import math

import numpy as np
from numpy.typing import ArrayLike

from dsgd_bench.analysis.stats.medians import CONFIDENCE, Estimate
from dsgd_bench.analysis.stats.speedup_interval import t_quantile

POINTS_PER_SEGMENT = 256
"""Number of positions that are tested between two points of the curve."""


def first_crossing(
    positions: ArrayLike, curves: ArrayLike, values: ArrayLike
) -> Estimate:
    """Return the position at which a falling curve first reaches a value.

    Parameters
    ----------
    positions : array of shape (points,)
        Positive and ascending. Curves are interpolated linearly in their logarithm.
    curves : array of shape (seeds, points)
        The curve of each seed; at least two seeds.
    values : array of shape (seeds,)
        The value of each seed.

    Returns
    -------
    Estimate
        The curve is never extrapolated: the estimate or an end of its interval is 0 if
        it precedes the curve, and infinite if it follows it.
    """
    logs, table = np.log(np.asarray(positions, float)), np.asarray(curves, float)
    seeds, points = table.shape
    index = np.arange((points - 1) * POINTS_PER_SEGMENT + 1) / POINTS_PER_SEGMENT
    grid = np.exp(np.interp(index, range(points), logs))
    excess = np.array([np.interp(index, range(points), row) for row in table])
    excess -= np.asarray(values, float)[:, None]
    mean = excess.mean(axis=0)
    margin = t_quantile(seeds - 1) * excess.std(axis=0, ddof=1) / math.sqrt(seeds)
    first = int(np.argmax(mean <= 0)) if (mean <= 0).any() else len(grid)
    if first == len(grid):
        value = math.inf
    else:
        value = 0.0 if first == 0 and mean[0] < 0 else float(grid[first])
    above = grid[:first][(mean > margin)[:first]]
    below = grid[first:][(mean < -margin)[first:]]
    low, high = above.max(initial=0.0), below.min(initial=math.inf)
    return Estimate(value, float(low), float(high), seeds, CONFIDENCE)
