"""Per-gradient staleness, computed from the step times of all ranks.

`dsgd_bench.algorithms.facts.STALENESS` has one definition per algorithm family.
Staleness in versions or steps is recorded during the run, because those numbers are
sent with the data. Staleness that counts the gradients of all workers is derived here
from the step times on the common clock.

A step reads its model at ``start`` and applies its gradient at ``start + duration``. In
the family ``sets``, a gradient counts as earlier once it has been computed. The
variable ``included``, which counts the gradients that a model contains, can be too low
but never too high. The *loose* staleness counts the earlier gradients that at least one
worker is still missing. In OSGP and SWIFT, ``age`` is negative if the sender was ahead.

Simultaneous events, which are common in a simulation, are ordered by rank.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

Table = NDArray[np.float64]
"""One variable, shape (ranks, steps), padded with NaN."""


def concurrent_gradients(start: Table, duration: Table) -> Table:
    """Return tau_t, the number of other workers' gradients applied during each step.

    A step reads its model when it starts and applies its gradient when it ends
    (AD-PSGD, arXiv:1710.06952: the gradient at t is evaluated at x_i of t - tau_t).
    """
    starts, ends = _order_by_rank(start), _order_by_rank(start + duration)
    finite = np.isfinite(ends)
    tau = np.full_like(start, np.nan)
    tau[finite] = _count_between(ends[finite], starts[finite], ends[finite])
    for rank, recorded in enumerate(finite):  # subtract the rank's own gradients
        since, until = starts[rank, recorded], ends[rank, recorded]
        tau[rank, recorded] -= _count_between(until, since, until)
    return tau


def _order_by_rank(times: Table) -> NDArray[Any]:
    """Return keys that sort by time and then by rank, as complex numbers do."""
    return times + 1j * np.arange(len(times))[:, None]


def _count_between(
    times: NDArray[Any], since: NDArray[Any], until: NDArray[Any]
) -> Table:
    """Count the `times` strictly between each pair of `since` and `until`."""
    times = np.sort(times)
    before = np.searchsorted(times, until, side="left")
    return (before - np.searchsorted(times, since, side="right")).astype(float)


def missing_gradients(created: Table, included: Table) -> Table:
    """Return S_t, the number of earlier gradients missing from each gradient's model.

    Gradients are ordered by when their creator applied them (arXiv:2309.03754).

    Parameters
    ----------
    created : array of shape (ranks, steps)
        Time in seconds at which each worker applied its own gradient.
    included : array of shape (ranks, steps)
        Number of gradients, from all workers, in the model at which it was evaluated.
    """
    keys = _order_by_rank(created)
    before = np.searchsorted(np.sort(keys[np.isfinite(keys)]), keys, side="left")
    finite = np.isfinite(created) & np.isfinite(included)
    # Clamp at 0, because the clocks of different hosts disagree by microseconds.
    return np.where(finite, np.maximum(before - included, 0.0), np.nan)


def staleness(kind: str, arrays: dict[str, Table]) -> Table:
    """Return the staleness of every gradient, by its algorithm family's definition.

    Parameters
    ----------
    kind : str
        A key of `dsgd_bench.algorithms.facts.STALENESS`.
    arrays : dict
        Variables of the trace by name; ``samples`` is 0 or NaN for servers.
    """
    gradients = arrays["samples"] > 0  # server steps do not compute gradients
    start = np.where(gradients, arrays["start"], np.nan)
    if kind == "gradients":
        return concurrent_gradients(start, arrays["duration"])
    if kind == "sets":
        spans = ("snapshot", "compute", "injected")
        created = start + sum(arrays[name] for name in spans)
        created += arrays.get("group", 0.0) + arrays.get("loading", 0.0)
        return missing_gradients(created, arrays["included"])
    if kind == "none":
        return np.full_like(start, np.nan)
    return np.where(gradients, arrays["staleness"], np.nan)
