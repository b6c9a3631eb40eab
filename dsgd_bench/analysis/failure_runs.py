"""The metrics of a run with failures, derived from those of its steps."""

from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.analysis.metrics import goodput, trace_metrics
from dsgd_bench.analysis.metrics.run_record import RunMetrics, StepTimeBounds
from dsgd_bench.analysis.rollback import on_elapsed_clock, rollback_of

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace


def with_failures(run: RunMetrics, trace: "Trace") -> RunMetrics:
    """Return a run's metrics in elapsed time, with its goodput.

    The time per step and its lower bounds assume a fixed set of workers that never
    stop, so they are omitted.
    """
    if not trace.trial.failures.is_active or run.status == "crashed":
        return run
    recover = _rolled_back if trace.trial.failures.rolls_back else _reformed
    run, throughput = recover(run, trace)
    times = replace(
        run.times,
        per_epoch=trace.epoch_samples / throughput if throughput else None,
        samples_per_second=throughput or None,
        tokens_per_second=throughput * trace.trial.problem.sample_tokens or None,
        per_step=None,
    )
    return replace(run, times=times, limits=StepTimeBounds(links=run.limits.links))


def _rolled_back(run: RunMetrics, trace: "Trace") -> tuple[RunMetrics, float]:
    """Return the metrics, and the samples per elapsed second that the model keeps."""
    rollback = rollback_of(trace)
    delayed = on_elapsed_clock(trace, rollback)
    target = trace_metrics.target_metrics(delayed)
    until = rollback.end if target.seconds is None else target.seconds
    whole_run = goodput.under_rollback(trace, rollback, rollback.end)
    run = replace(
        run,
        status=delayed.status,
        reason=delayed.reason,
        target=target,
        quality=trace_metrics.quality_metrics(delayed),
        failures=goodput.under_rollback(trace, rollback, until),
    )
    undisturbed = run.times.samples_per_second or 0.0
    return run, undisturbed * whole_run.shares[goodput.GOODPUT]


def _reformed(run: RunMetrics, trace: "Trace") -> tuple[RunMetrics, float]:
    """Return the metrics, and the samples per elapsed second."""
    end = float(np.nanmax([*trace["elapsed"], *trace["segment_end"]], initial=0.0))
    until = end if run.target.seconds is None else run.target.seconds
    run = replace(run, failures=goodput.under_reforming(trace, until))
    return run, float(np.nansum(trace["samples_done"])) / end if end else 0.0
