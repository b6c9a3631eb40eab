"""The digest of a trace: all that a report needs of it, without its large arrays."""

import math
from typing import NamedTuple

import numpy as np

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics import servers
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.metrics.step_time import measure_throughput_error
from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.analysis.verification.results import TrialVerification
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.reader import Trace
from dsgd_bench.trace.safe_read import translate_errors


class TraceDigest(NamedTuple):
    """A trace's attributes and analyses; only a sweep has a `throughput_error`."""

    trial: Trial
    fabric: str
    status: str
    metrics: RunMetrics
    verified: TrialVerification
    load: servers.ServerLoad | None
    throughput_error: float


def digest_trace(trace: Trace) -> TraceDigest:
    """Verify and summarize a trace, or raise a `TraceError` if it is damaged."""
    # A damaged trace can break summarizing, whether or not it passes verification.
    with translate_errors(trace.path), np.errstate(all="ignore"):
        verified = verify_trace(trace)
        metrics = summarize(trace)
        load = None if metrics.failures else servers.server_load(trace)
        error = measure_throughput_error(trace) if trace.trial.protocol else math.nan
    return TraceDigest(
        trace.trial, trace.fabric, trace.status, metrics, verified, load, error
    )
