"""Blocked time (waiting and transfer) of each worker over the course of a run."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from dsgd_bench.trace import Trace

BLOCKED = ("waiting", "transfer")
"""Time categories in which the training thread does no work on its own model."""

SLICES = 100
"""Number of equal time slices into which a run is divided."""


@dataclass(frozen=True, eq=False)
class BlockedMap:
    """Fraction of time that each worker was blocked, per time slice of a run.

    Attributes
    ----------
    until : float
        End of the last step of any worker, in seconds from the start.
    shares : array, shape (workers, SLICES)
        Fractions in [0, 1]; NaN after a worker's last step. Empty if the run has no
        steps.
    """

    until: float = 0.0
    shares: np.ndarray = field(default_factory=lambda: np.empty((0, 0)))

    @classmethod
    def of(cls, trace: "Trace") -> "BlockedMap":
        """Compute the map from a trace.

        Traces record only the total blocked time of a step, so it is spread evenly
        over the step.
        """
        works = trace["serves"] == 0.0
        starts = trace["start"][works]
        ends = starts + trace["duration"][works]
        spent = np.sum([trace[span][works] for span in BLOCKED], axis=0)
        until = float(np.nanmax(ends, initial=0.0))
        if not 0.0 < until < np.inf:
            return cls()
        edges = np.linspace(0.0, until, SLICES + 1)
        rows = zip(starts, ends, spent, strict=True)
        shares = [_shares(edges, *row) for row in rows]
        return cls(until, np.array(shares, dtype=np.float32))


def _shares(
    edges: np.ndarray, starts: np.ndarray, ends: np.ndarray, spent: np.ndarray
) -> np.ndarray:
    """Return one worker's blocked fraction per slice, from its cumulative time."""
    taken = np.isfinite(ends + spent)
    if not taken.any():
        return np.full(len(edges) - 1, np.nan)
    times = np.stack([starts[taken], ends[taken]], axis=1).ravel()
    after = np.cumsum(spent[taken])
    sums = np.stack([after - spent[taken], after], axis=1).ravel()
    shares = np.diff(np.interp(edges, times, sums)) / np.diff(edges)
    return np.where(edges[:-1] < times[-1], shares.clip(0.0, 1.0), np.nan)
