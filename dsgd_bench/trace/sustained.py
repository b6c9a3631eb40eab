"""The sustained crossing: the point from which a noisy curve stays at the target.

The first crossing rewards noise, because a noisy curve dips below the target before its
trend does. The last crossing punishes noise just as much. The sustained crossing is in
between: it is the first point at the target after which the curve never spends more
time off the target than at it, until `HOLD_FACTOR` times the point's time.

Only the sign of the margin matters, so the rule is the same for a loss and an accuracy.
On a monotone curve it gives the first crossing. Later points only confirm a crossing:
the model at the crossing meets the target itself.

The curve of a running average has little noise to punish, so it must not leave the
target at all. That strict rule does not depend on how long the single steps took.
"""

import numpy as np
from numpy.typing import ArrayLike

HOLD_FACTOR = 1.5
"""A crossing at time t must hold until this multiple of t, or the end of the run."""


def sustained_index(
    times: ArrayLike, margins: ArrayLike, *, strict: bool = False
) -> int | None:
    """Return the index of the sustained crossing, or None if there is none.

    Parameters
    ----------
    times : array of shape (points,)
        Ascending times of the evaluation points. Each point represents the times that
        are nearer to it than to its neighbors.
    margins : array of shape (points,)
        Distance from the target; at most 0 where it is met.
    strict : bool
        Whether any point off the target cancels a crossing.
    """
    seconds, met = np.asarray(times, float), np.asarray(margins) <= 0.0
    signs = np.where(met, 1.0, -1.0)
    gains = np.diff(seconds) * (signs[:-1] + signs[1:]) / 2
    # Time at the target minus time off the target, from the first point to each point.
    balance = np.concatenate([[0.0], np.cumsum(gains)])
    for index in np.flatnonzero(met).tolist():
        end = np.searchsorted(seconds, HOLD_FACTOR * seconds[index]) + 1
        holds = met[index:end] if strict else balance[index:end] >= balance[index]
        if holds.all():
            return int(index)
    return None
