"""Checks of measured traffic against each algorithm's declared communication cost."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import ceil, inf

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.expectations.findings import (
    NOT_MEASURED,
    ExpectationFinding,
    check_range,
    facts_of,
    not_checked,
)
from dsgd_bench.analysis.metrics.run_record import Metric, RunMetrics
from dsgd_bench.spec import communication

TRAFFIC_TOLERANCE = 0.01
"""Relative tolerance of the traffic, which includes headers."""

WEIGHT_BYTES = 8
"""Largest size of the weight in a message of push-sum."""

NO_SIZE_REASON = "the trace does not record the model size: run the trial again"

LARGE_WEIGHT_REASON = (
    "the push-sum weight is an extra element, which network.wire_bytes scales up like "
    "the model's elements: simulate a model of at least 1000 elements"
)


def _declared_models(algorithm: Algorithm, run: RunMetrics) -> tuple[float, float]:
    """Return the range of a worker's traffic per gradient, in unrounded models."""
    trial = run.trial
    low, high = algorithm.models(algorithm.setup(trial.settings, trial.participants))
    dtype = trial.factors.get("problem.dtype", "float32")
    fraction = communication.sent_fraction(trial.settings, dtype)
    return low * fraction, high * fraction


def models_per_gradient(
    algorithm: Algorithm, run: RunMetrics, exchanges: float | None
) -> tuple[float, float]:
    """Return the minimum and maximum number of models a worker sends per gradient.

    Parameters
    ----------
    exchanges : float or None
        Measured pairwise exchanges per gradient, used if the cost has no upper limit.
    """
    minimum, maximum = _declared_models(algorithm, run)
    if maximum == inf:  # one model per exchange
        return exchanges or 0.0, exchanges or 0.0
    return minimum, maximum


def check_worker_traffic(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Compare the workers' traffic per gradient with the declared cost."""
    for summary in summaries:
        algorithm, run = facts_of(summary), summary.group.first
        if algorithm is None or algorithm.models_sent is None or run.trial.workers < 2:
            continue
        sent = summary.group.median(lambda run: run.traffic.bytes_out)
        if not run.traffic.model_bytes or sent is None:
            yield not_checked(
                summary, NO_SIZE_REASON if sent is not None else NOT_MEASURED
            )
            continue
        exchanges = summary.group.median(lambda run: run.traffic.exchanges)
        low, high = models_per_gradient(algorithm, run, exchanges)
        why = "the run ended early, or its byte counts are wrong"
        above_declared = (
            run.fabric == "virtual" and sent > high * run.traffic.model_bytes
        )
        if above_declared and "push-sum" in algorithm.traits:
            why = LARGE_WEIGHT_REASON
        if other := algorithm.other_traffic:
            low, high, why = other.models, other.models, other.why
        slack = _last_round_tolerance(high, run)
        weight_bytes = ceil(high) * WEIGHT_BYTES * ("push-sum" in algorithm.traits)
        # `sent` excludes exchanges that overlap the last step and end after it.
        drained = summary.group.median(lambda run: run.traffic.drained) or 0.0
        yield check_range(
            summary,
            sent / run.traffic.model_bytes,
            low=max(
                low * (1 - TRAFFIC_TOLERANCE)
                - slack
                - drained / run.traffic.model_bytes,
                0.0,
            ),
            high=high * (1 + TRAFFIC_TOLERANCE)
            + slack
            + weight_bytes / run.traffic.model_bytes,
            why=why,
        )


SERVER_DIRECTIONS: Mapping[str, Metric] = {
    "received": lambda run: run.traffic.server_in,
    "sent": lambda run: run.traffic.server_out,
}


def check_server_traffic(
    summaries: Sequence[ConfigSummary],
) -> Iterator[ExpectationFinding]:
    """Compare the total traffic of the servers with the workers' declared cost."""
    for summary in summaries:
        algorithm, run = facts_of(summary), summary.group.first
        if algorithm is None or not run.trial.servers:
            continue
        low, high = _declared_models(algorithm, run)
        if high == inf:  # undeclared, or declared to be a result of the run
            continue
        for direction, metric in SERVER_DIRECTIONS.items():
            if direction == "sent" and "restarts" in algorithm.traits:
                continue  # a model per update and worker, not per gradient
            transferred = summary.group.median(metric)
            if not run.traffic.model_bytes or transferred is None:
                yield not_checked(
                    summary, NO_SIZE_REASON if transferred is not None else NOT_MEASURED
                )
                continue
            slack = _last_round_tolerance(high, run)
            # A server's last answer before each pause is not part of any step.
            drained = summary.group.median(lambda run: run.traffic.server_drained) or 0
            late = drained / run.traffic.model_bytes if direction == "sent" else 0.0
            finding = check_range(
                summary,
                transferred / run.traffic.model_bytes,
                low=low * (1 - TRAFFIC_TOLERANCE) - max(slack, late),
                high=high * (1 + TRAFFIC_TOLERANCE) + slack,
                why="the traffic of servers and workers differs",
            )
            yield replace(finding, subject=f"{finding.subject}, {direction}")


def _last_round_tolerance(expected: float, run: RunMetrics) -> float:
    """Return the tolerance, in models per gradient, for an unrecorded last round."""
    gradients = sum(run.times.steps_per_rank)
    return ceil(expected) * run.trial.workers / gradients if gradients else 0.0
