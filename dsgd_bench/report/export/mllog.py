"""MLPerf log lines (``:::MLLOG``) of a trial, for the parser of mlperf-logging.

These logs are not MLPerf results: benchmark names and custom keys have the prefix
``dsgd_``. The format and keys follow the training rules of
github.com/mlcommons/logging.

Trace times are relative to the start of the trial. They are converted to wall-clock
time using the provenance timestamp, which has one-second resolution and is taken just
before the ranks are set up. Initialization therefore has zero duration in the log.
"""

import calendar
import json
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import Row
from dsgd_bench.analysis.metrics.trace_metrics import at_target
from dsgd_bench.analysis.summary import summarize
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id

if TYPE_CHECKING:
    from dsgd_bench.trace import Trace

PREFIX = ":::MLLOG"
POINT, START, END = "POINT_IN_TIME", "INTERVAL_START", "INTERVAL_END"


def lines(trace: "Trace") -> Iterator[str]:
    """Yield the log lines of one finished trial in chronological order.

    Parameters
    ----------
    trace : Trace
        A merged trace.
    """
    log, row = _Log(_wall_clock(trace)), summarize(trace)
    yield from _set_up(log, trace)
    yield log.event(START, "run_start", 0.0)
    # MLPerf scores run_stop - run_start, and takes the last evaluation as the one that
    # met the target, so the log ends there although the trial used its whole budget.
    end, points = _end(trace), len(trace["moment_time"])
    if row.target.seconds is not None:
        end, met = row.target.seconds, at_target(trace)
        first = (
            met.argmax() if met.any() else np.searchsorted(trace["moment_time"], end)
        )
        points = min(int(first) + 1, points)
    yield from _blocks(log, trace, points, end)
    success = row.reached or (row.trial.target is None and trace.status != "diverged")
    status = "success" if success else "aborted"
    yield log.event(END, "run_stop", end, status=status)
    for key, value in _outcome(row).items():
        yield log.event(POINT, key, end, value)


@dataclass(frozen=True)
class _Log:
    """Log line formatter; `zero` is the trial's start as Unix time in seconds."""

    zero: float

    def event(
        self, kind: str, key: str, seconds: float, value: Any = None, **metadata: Any
    ) -> str:
        content = {
            "namespace": "",
            "time_ms": round(1000 * (self.zero + seconds)),
            "event_type": kind,
            "key": key,
            "value": value,
            "metadata": {"file": "dsgd_bench", "lineno": 0, **metadata},
        }
        return f"{PREFIX} {json.dumps(content)}"


def _set_up(log: _Log, trace: "Trace") -> Iterator[str]:
    trial = trace.trial
    workers = int((trace["serves"] == 0.0).sum())
    library = labels.fact(trace.provenance, "mpi_library")
    submission = {
        "submission_benchmark": f"dsgd_{trial.problem.kind}",
        "submission_division": "open",
        "submission_org": "dsgd_bench",
        "submission_platform": f"{trial.ranks} ranks, {library or trace.fabric}",
        "submission_status": "research",
    }
    choices = {
        "seed": trial.seed,
        "global_batch_size": trial.problem.batch * workers,
        "opt_name": trial.optimizer.kind,
        "opt_base_learning_rate": trial.optimizer.lr,
        "train_samples": trace.epoch_samples,
        "eval_samples": _eval_samples(trace),
        "dsgd_trial": trial_id(trial),
        "dsgd_algorithm": naming.algorithm_label(trial),
        "dsgd_slowdown": labels.slowdown(trial),
        "dsgd_target": labels.target(trial.measure),
    }
    # The key is required. It is false because warm-up steps deliberately fill caches.
    yield log.event(POINT, "cache_clear", 0.0, False)
    yield log.event(START, "init_start", 0.0)
    for key, value in (submission | choices).items():
        yield log.event(POINT, key, 0.0, value)
    yield log.event(END, "init_stop", 0.0)


def _eval_samples(trace: "Trace") -> int | None:
    """Return the number of held-out samples, or None if the trace lacks it."""
    held = trace.provenance.get("held_out_samples")
    return held if isinstance(held, int) else None


def _blocks(log: _Log, trace: "Trace", points: int, end: float) -> Iterator[str]:
    """Yield events for the first `points` evaluations and the blocks between them.

    Evaluations have zero duration, because they run after the clock has stopped. Times
    are capped at `end`, since the time to target is interpolated before the last one.
    """
    times, samples = np.minimum(trace["moment_time"], end), trace["moment_samples"]
    accuracy, losses = trace["accuracy_of_mean"], trace["loss_of_mean"]
    progress = [
        {"samples_count": int(n), "epoch_num": round(n / trace.epoch_samples, 6)}
        for n in samples[:points].tolist()
    ]
    for k, done in enumerate(progress):
        if k:
            yield log.event(START, "block_start", times[k - 1], **progress[k - 1])
            yield log.event(END, "block_stop", times[k], **done)
        yield log.event(START, "eval_start", times[k], **done)
        if np.isfinite(accuracy[k]):
            found = float(accuracy[k])
            yield log.event(POINT, "eval_accuracy", times[k], found, **done)
        if np.isfinite(losses[k]):
            yield log.event(POINT, "dsgd_loss", times[k], float(losses[k]), **done)
        yield log.event(END, "eval_stop", times[k], **done)


def _end(trace: "Trace") -> float:
    """Return the time of the last step's end or the last evaluation point, if later."""
    ends = [*trace["elapsed"], *trace["moment_time"]]
    return float(np.nanmax(ends, initial=0.0))


def _outcome(row: Row) -> dict[str, float]:
    found = {
        "dsgd_time_to_target": row.target.seconds,
        "dsgd_time_per_epoch": row.times.per_epoch,
        "dsgd_staleness_mean": row.staleness.mean,
        "dsgd_staleness_max": row.staleness.largest,
        "dsgd_bytes_per_gradient": row.traffic.bytes_out,
        "dsgd_waiting": row.times.shares.get("waiting"),
    }
    return {key: value for key, value in found.items() if value is not None}


def _wall_clock(trace: "Trace") -> float:
    """Return the trial's start as Unix time in seconds, or 0 if it is unknown."""
    stamp = labels.fact(trace.provenance, "time_utc")
    if not isinstance(stamp, str):
        return 0.0
    return float(calendar.timegm(time.strptime(stamp, "%Y-%m-%dT%H:%M:%SZ")))
