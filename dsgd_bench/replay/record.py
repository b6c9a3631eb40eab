"""Replay input: the per-step times and traffic recorded in a trace."""

import math
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from dsgd_bench.analysis.metrics import trace_metrics
from dsgd_bench.analysis.verification import value_ranges
from dsgd_bench.errors import TraceError
from dsgd_bench.trace.reader import Trace, open_trace
from dsgd_bench.trial.gradient_time import Times

WORK = ("update", "snapshot", "other")
"""Time categories of a step that make up the algorithm's local overhead."""

NOTEWORTHY = 1.05
"""Slowdown factor above which a worker is a straggler; less is treated as noise."""

NEEDED = (
    "compute",
    "injected",
    "transfer",
    "waiting",
    *WORK,
    "overlapped",
    "waited_for",
)
NEEDED_OF_RANKS = ("serves", "node_ranks", "elapsed", "samples_done")


@dataclass(frozen=True)
class Change:
    """The modifications of a replay scenario; the default changes nothing.

    Attributes
    ----------
    fast : frozenset of int
        Workers whose slowdown is removed. No delay is injected, and if their gradients
        are still slow, they are scaled to the median time of the other workers.
    network : float
        Speedup factor of the network.
    links : bool
        Whether the trial's injected slow links are kept.
    steady : bool
        Whether jitter is removed, so that every gradient takes its worker's mean time.
    work : bool
        Whether the algorithm's local overhead (`WORK`) is kept.
    """

    fast: frozenset[int] = frozenset()
    network: float = 1.0
    links: bool = True
    steady: bool = False
    work: bool = True


class Record:
    """The timings of a recorded run that a replay needs.

    Parameters
    ----------
    path : Path
        Path of the run's trace.

    Attributes
    ----------
    trace : Trace
    workers : int
        Number of ranks that compute gradients, which are ranks 0 to `workers` - 1.
    epoch : float
        Seconds per epoch.
    moving : float
        Mean transfer time per step in seconds, including overlapped transfers.
    slowness : list of float
        Slowdown factor of each worker: its median gradient time plus its mean injected
        delay, divided by the median of the other workers' median gradient times.

    Raises
    ------
    TraceError
        If the trace does not exist, or if required data is missing or invalid.
    """

    def __init__(self, path: Path) -> None:
        self.trace = trace = open_trace(path)
        _check(trace)
        self.workers = int((trace["serves"] == 0).sum())
        steps = [np.isfinite(row) for row in trace["compute"][: self.workers]]
        if not all(row.any() for row in steps):
            raise TraceError(
                f"{path} has a worker that took no step: use the trace of a run in "
                "which all workers took steps"
            )

        def rows(name: str) -> list[Times]:
            return [trace[name][k][row] for k, row in enumerate(steps)]

        self._compute, self._injected = rows("compute"), rows("injected")
        self._work = [np.sum(each, 0) for each in zip(*map(rows, WORK), strict=True)]
        self.epoch = seconds_per_epoch(trace)
        self.moving = seconds_moving(trace)
        medians = np.array([np.median(row) for row in self._compute])
        others = [np.delete(medians, k) for k in range(self.workers)]
        typical = [np.median(rest) if rest.size else medians[0] for rest in others]
        self._mended = [
            float(t / m) if m > NOTEWORTHY * t else 1.0
            for t, m in zip(typical, medians, strict=True)
        ]
        self.slowness = [
            float((m + row.mean()) / t) if t else 1.0
            for m, row, t in zip(medians, self._injected, typical, strict=True)
        ]

    def times(self, worker: int, change: Change) -> Times:
        """Return a worker's gradient times under `change`, with local overhead."""
        compute, work = self._compute[worker], self._work[worker]
        if change.steady:
            compute = np.full_like(compute, compute.mean())
            work = np.full_like(work, work.mean())
        if worker in change.fast:
            compute = compute * self._mended[worker]
        else:
            compute = compute + self._injected[worker]
        return compute + work if change.work else compute

    def waited_for(self, worker: int) -> float | None:
        """Return the total seconds per epoch that other ranks waited for a worker.

        Returns None if the algorithm does not record which rank it waits for.
        """
        trace = self.trace
        if np.isnan(trace["waited_for"]).all():
            return None
        waited = np.nansum(trace["waiting"][trace["waited_for"] == worker])
        epochs = trace["samples_done"].sum() / trace.epoch_samples
        return float(waited / epochs)


def seconds_per_epoch(trace: Trace) -> float:
    """Return a run's time per epoch in seconds, as defined in reports."""
    return trace_metrics.time_per_epoch(trace) or math.nan


def seconds_moving(trace: Trace) -> float:
    """Return the mean transfer time per worker step, including overlapped transfers."""
    mine = trace["serves"] == 0
    return float(np.nanmean(trace["transfer"][mine] + trace["overlapped"][mine]))


def _check(trace: Trace) -> None:
    missing = []
    for name in (*NEEDED, *NEEDED_OF_RANKS):
        try:
            trace[name]
        except TraceError:
            missing.append(name)
    if not trace.model_bytes:
        missing.append("dsgd_model_bytes")
    if missing:
        raise TraceError(
            f"{trace.path} lacks {', '.join(missing)}, which a replay needs: use the "
            "trace of a finished run of this version of dsgd-bench"
        )
    if trace.status == "crashed":
        raise TraceError(
            f"{trace.path} is from a crashed run: use the trace of a finished run"
        )
    for name, found, expected in value_ranges.find_invalid_values(trace):
        if name in (*NEEDED, *NEEDED_OF_RANKS):
            raise TraceError(
                f"{trace.path} has {found} in {name}, but must have {expected}: "
                "the trace is corrupt; use another one, or run the trial again"
            )
