"""Replay input: the per-step times and traffic recorded in a trace."""

import math
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from dsgd_bench.analysis.algorithm_facts import algorithm_facts
from dsgd_bench.analysis.metrics import trace_metrics
from dsgd_bench.analysis.verification import value_ranges
from dsgd_bench.config import failures
from dsgd_bench.errors import TraceError
from dsgd_bench.io.phrases import inflect
from dsgd_bench.trace.reader import Trace
from dsgd_bench.trace.trials import reject_user_loop
from dsgd_bench.trace.user_loop import open_any_trace
from dsgd_bench.trial.gradient_time import Times

OVERHEAD_CATEGORIES = ("update", "snapshot", "other")
"""Time categories of a step that make up the algorithm's local overhead."""

STRAGGLER_THRESHOLD = 1.05
"""Slowdown factor above which a worker is a straggler; less is treated as noise."""

STEP_VARIABLES = (
    "loading",
    "compute",
    "injected",
    "group",
    "transfer",
    "waiting",
    *OVERHEAD_CATEGORIES,
    "overlapped",
    "waited_for",
)
RANK_VARIABLES = ("serves", "node_ranks", "elapsed", "samples_done")


@dataclass(frozen=True)
class ReplayScenario:
    """The modifications of a replay scenario; the default changes nothing.

    Attributes
    ----------
    restored_workers : frozenset of int
        Workers whose slowdown is removed. No delay is injected, and if their gradients
        are still slow, they are scaled to the median time of the other workers.
    network : float
        Speedup factor of the network.
    links : bool
        Whether the trial's injected slow links are kept.
    remove_jitter : bool
        Whether jitter is removed, so that every gradient takes its worker's mean time.
    keep_overhead : bool
        Whether the algorithm's local overhead (`OVERHEAD_CATEGORIES`) is kept.
    keep_group_time : bool
        Whether the broadcasts and reductions within each worker's group are kept.
    """

    restored_workers: frozenset[int] = frozenset()
    network: float = 1.0
    links: bool = True
    remove_jitter: bool = False
    keep_overhead: bool = True
    keep_group_time: bool = True


class RecordedRun:
    """The timings of a recorded run that a replay needs.

    Attributes
    ----------
    workers : int
        Number of ranks, or groups of ranks, that compute gradients.
    epoch_seconds : float
        Seconds per epoch.
    transfer_seconds : float
        Mean transfer time per step in seconds, including overlapped transfers.
    slowdowns : list of float
        Slowdown factor of each worker: its median gradient time plus its mean injected
        delay, divided by the median of the other workers' median gradient times.

    Raises
    ------
    TraceError
        If the trace does not exist, or if required data is missing or invalid.
    """

    def __init__(self, path: Path) -> None:
        self.trace = trace = open_any_trace(path)
        reject_user_loop(trace.trial, "replayed")
        failures.reject([trace.trial], "replay")
        _check_trace(trace)
        self.workers = int((trace["serves"] == 0).sum())
        steps = [np.isfinite(row) for row in trace["compute"][: self.workers]]
        if not all(row.any() for row in steps):
            raise TraceError(
                f"{path} has a worker that took no step: use the trace of a run in "
                "which all workers took steps"
            )

        def rows(name: str) -> list[Times]:
            return [trace[name][k][row] for k, row in enumerate(steps)]

        self._compute = [*map(np.add, rows("loading"), rows("compute"))]
        self._injected = rows("injected")
        self._group = [np.nan_to_num(row) for row in rows("group")]
        self._overhead = [
            np.sum(parts, 0)
            for parts in zip(*map(rows, OVERHEAD_CATEGORIES), strict=True)
        ]
        self.epoch_seconds = seconds_per_epoch(trace)
        self.transfer_seconds = mean_transfer_seconds(trace)
        medians = np.array([np.median(row) for row in self._compute])
        others = [np.delete(medians, k) for k in range(self.workers)]
        typical = [np.median(rest) if rest.size else medians[0] for rest in others]
        self._restore_factors = [
            float(t / m) if m > STRAGGLER_THRESHOLD * t else 1.0
            for t, m in zip(typical, medians, strict=True)
        ]
        self.slowdowns = [
            float((m + row.mean()) / t) if t else 1.0
            for m, row, t in zip(medians, self._injected, typical, strict=True)
        ]

    def gradient_times(self, worker: int, scenario: ReplayScenario) -> Times:
        """Return a worker's gradient times under `scenario`, with local overhead."""
        compute, overhead = self._compute[worker], self._overhead[worker]
        if scenario.remove_jitter:
            compute = np.full_like(compute, compute.mean())
            overhead = np.full_like(overhead, overhead.mean())
        if worker in scenario.restored_workers:
            compute = compute * self._restore_factors[worker]
        else:
            compute = compute + self._injected[worker]
        if scenario.keep_group_time:
            compute = compute + self._group[worker]
        return compute + overhead if scenario.keep_overhead else compute

    def name_workers(self, workers: Iterable[int]) -> str:
        """Return "rank 3" or "ranks 0, 3"; a group of ranks is named as "ranks 2-3"."""
        size = self.trace.trial.ranks_per_worker
        names = [
            str(worker) if size == 1 else f"{worker * size}-{(worker + 1) * size - 1}"
            for worker in sorted(workers)
        ]
        return f"{inflect('rank', len(names) * size)} {', '.join(names)}"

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


def mean_transfer_seconds(trace: Trace) -> float:
    """Return the mean transfer time per worker step, including overlapped transfers."""
    is_worker = trace["serves"] == 0
    return float(
        np.nanmean(trace["transfer"][is_worker] + trace["overlapped"][is_worker])
    )


def _check_trace(trace: Trace) -> None:
    missing = []
    for name in (*STEP_VARIABLES, *RANK_VARIABLES):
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
    if (facts := algorithm_facts(trace.trial)) and facts.balances:
        raise TraceError(
            f"{trace.path} is from a run whose batch sizes followed its timing, so a "
            "replay cannot keep its gradient times: use dsgd-bench simulate instead"
        )
    for name, actual, expected in value_ranges.find_invalid_values(trace):
        if name in (*STEP_VARIABLES, *RANK_VARIABLES):
            raise TraceError(
                f"{trace.path} has {actual} in {name}, but must have {expected}: "
                "the trace is corrupt; use another one, or run the trial again"
            )
