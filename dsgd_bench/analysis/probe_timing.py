"""The step times in the trace of a probe."""

from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics.broadcast_time import measure_broadcast
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.errors import TraceError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.tuning import TOLERANCE
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trace.safe_read import translate_errors

if TYPE_CHECKING:
    from numpy.typing import NDArray

TIMED_STEPS = 8
"""The last steps of a probe; in the others, an overlapped exchange fills its link."""

STALL_FACTOR = 2.0
"""Ratio to the median step above which a measured step has stalled."""


class Timing(NamedTuple):
    """A probe's mean seconds per step, gradient and update, and of one all-reduce.

    `group` is the part of a step that the transfers within a worker take, and
    `epoch_samples` the size of the training set. If it `is_disturbed`, other processes
    have delayed the ranks, and the times can be several times too long. `broadcast` is
    as in `measure_broadcast`.
    """

    step: float
    gradient: float
    update: float
    all_reduce: float | None
    group: float = 0.0
    epoch_samples: float = 1.0
    is_disturbed: bool = False
    broadcast: float = 0.0


class Probe(NamedTuple):
    """A finished probe; if it `has_stalled`, its `timing` is of the other steps."""

    run: RunMetrics
    timing: Timing
    has_stalled: bool


def read_probe(folder: TrialFolder) -> Probe:
    """Read a finished probe, or raise a `TraceError` if it has no usable steps."""
    trace = open_trace(folder.trace)
    with translate_errors(folder.trace):
        run = summarize(trace)
        workers = trace.trial.ranks - run.trial.servers
        end = trace.trial.budget.steps or 0
        steps, gradients, updates, transfers = (
            trace[name][:workers, end - TIMED_STEPS : end]
            for name in ("duration", "compute", "update", "group")
        )
    is_timed = steps > 0
    if not is_timed.any():
        raise TraceError(f"{folder.trace} has no timed step")
    is_regular = is_timed & ~_find_stalls(run, steps)
    has_stalled = steps[is_timed].mean() > (1 + TOLERANCE) * steps[is_regular].mean()
    kept = is_regular if has_stalled else is_timed
    step, gradient, update = (
        float(np.nanmean(seconds[kept])) for seconds in (steps, gradients, updates)
    )
    is_grouped = trace.trial.ranks_per_worker > 1
    group = float(np.nanmean(transfers[kept])) if is_grouped else 0.0
    all_reduce = run.target.all_reduce
    timing = Timing(step, gradient, update, all_reduce, group, trace.epoch_samples)
    timing = timing._replace(is_disturbed=bool(run.times.disturbance))
    timing = timing._replace(broadcast=measure_broadcast(trace))
    return Probe(run, timing, bool(has_stalled))


def _find_stalls(run: RunMetrics, steps: "NDArray[Any]") -> "NDArray[np.bool_]":
    """Mark the long steps, except those in which a periodic algorithm exchanges."""
    is_stalled = np.zeros(steps.shape, dtype=bool)
    if run.fabric == "virtual":
        return is_stalled
    period = max(int(run.trial.settings.get("every", 1)), 1)
    for phase in range(min(period, steps.shape[1])):
        alike = steps[:, phase::period]
        if (timed := alike[alike > 0]).size:
            usual = np.quantile(timed, 0.5, method="lower")
            is_stalled[:, phase::period] = alike > STALL_FACTOR * usual
    return is_stalled
