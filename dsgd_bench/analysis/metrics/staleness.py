"""Loose set-staleness, computed from the creation and delivery times of gradients."""

import numpy as np
from numpy.typing import NDArray

Table = NDArray[np.float64]
"""One variable, shape (workers, steps), padded with NaN."""


def loose(created: Table, seen: Table, delivered: Table) -> NDArray[np.float64]:
    """Return the loose set-staleness at every gradient, in the order of creation.

    The value counts the earlier gradients that at least one worker is missing just
    before a gradient is created. It is the sum over the workers of gradients created
    minus gradients delivered (DASGD, arXiv:2309.03754; its mean and maximum are the
    loose S_avg and S_max). A worker samples its delivery count only once per step, so
    the result is an upper bound that can be too high by one step's gradients per
    worker. A gradient counts as delivered once it reaches a replica, even if that
    worker is still computing on an older model. S_t, which counts the gradients missing
    from that older model, can therefore be larger.

    Parameters
    ----------
    created : array of shape (workers, steps)
        Time in seconds at which each worker applied its own gradient.
    seen : array of shape (workers, steps)
        Time at which the worker sampled its delivery count.
    delivered : array of shape (workers, steps)
        Number of the worker's gradients that had reached all workers by then.

    Returns
    -------
    array of shape (gradients,)
        Empty if the trace has no delivery counts; zeros for a single worker.
    """
    known = np.isfinite(created)
    times = np.sort(created[known])
    if not np.isfinite(delivered).any():
        return np.empty(0)
    if len(created) == 1:
        return np.zeros(len(times))
    lacking = np.zeros(len(times))
    for own, when, count in zip(created, seen, delivered, strict=True):
        told = np.isfinite(count)
        counts = np.concatenate([[0.0], count[told]])
        have = counts[np.searchsorted(when[told], times, side="right")]
        made = np.searchsorted(own[np.isfinite(own)], times, side="left")
        # Clamp at 0: the count may have been sampled just after the step's gradient.
        lacking += np.maximum(made - have, 0.0)
    return lacking
