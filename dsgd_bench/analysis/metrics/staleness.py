"""Loose set-staleness, computed from the creation and delivery times of gradients."""

import numpy as np
from numpy.typing import NDArray

StepArray = NDArray[np.float64]
"""One variable, shape (workers, steps), padded with NaN."""


def loose_set_staleness(
    created: StepArray, seen: StepArray, delivered: StepArray
) -> NDArray[np.float64]:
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
    recorded = np.isfinite(created)
    times = np.sort(created[recorded])
    if not np.isfinite(delivered).any():
        return np.empty(0)
    if len(created) == 1:
        return np.zeros(len(times))
    missing = np.zeros(len(times))
    for created_at, sampled_at, count in zip(created, seen, delivered, strict=True):
        sampled = np.isfinite(count)
        counts = np.concatenate([[0.0], count[sampled]])
        delivered_count = counts[
            np.searchsorted(sampled_at[sampled], times, side="right")
        ]
        created_count = np.searchsorted(
            created_at[np.isfinite(created_at)], times, side="left"
        )
        # Clamp at 0: the count may have been sampled just after the step's gradient.
        missing += np.maximum(created_count - delivered_count, 0.0)
    return missing
