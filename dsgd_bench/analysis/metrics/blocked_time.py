"""Blocked time (waiting and transfer) of each worker over the course of a run."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace

BLOCKED_SPANS = ("waiting", "transfer")
"""Time categories in which the training thread does no work on its own model."""

TIME_SLICES = 100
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
        is_worker = trace["serves"] == 0.0
        starts = trace["start"][is_worker]
        ends = starts + trace["duration"][is_worker]
        blocked_seconds = np.sum(
            [trace[span][is_worker] for span in BLOCKED_SPANS], axis=0
        )
        end_time = float(np.nanmax(ends, initial=0.0))
        if not 0.0 < end_time < np.inf:
            return cls()
        edges = np.linspace(0.0, end_time, TIME_SLICES + 1)
        rows = zip(starts, ends, blocked_seconds, strict=True)
        fractions = [_blocked_fractions(edges, *row) for row in rows]
        return cls(end_time, np.array(fractions, dtype=np.float32))


def _blocked_fractions(
    edges: np.ndarray, starts: np.ndarray, ends: np.ndarray, blocked_seconds: np.ndarray
) -> np.ndarray:
    """Return one worker's blocked fraction per slice, from its cumulative time."""
    recorded = np.isfinite(ends + blocked_seconds)
    if not recorded.any():
        return np.full(len(edges) - 1, np.nan)
    times = np.stack([starts[recorded], ends[recorded]], axis=1).ravel()
    cumulative = np.cumsum(blocked_seconds[recorded])
    sums = np.stack(
        [cumulative - blocked_seconds[recorded], cumulative], axis=1
    ).ravel()
    fractions = np.diff(np.interp(edges, times, sums)) / np.diff(edges)
    return np.where(edges[:-1] < times[-1], fractions.clip(0.0, 1.0), np.nan)
