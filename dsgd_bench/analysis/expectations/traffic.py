"""Checks of measured traffic against each algorithm's declared communication cost."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import ceil, inf

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.expectations.findings import (
    NOT_MEASURED,
    Finding,
    entry,
    judged,
    unknown,
)
from dsgd_bench.analysis.metrics.run_record import Measure, Row

EXACT = 0.01
"""Relative tolerance of the traffic, which includes push-sum weights and headers."""

NO_SIZE = "the trace does not record the model size: run the trial again"

LARGE_WEIGHT = (
    "the push-sum weight is an extra element, which network.wire_bytes scales up like "
    "the model's elements: simulate a model of at least 1000 elements"
)


def models(
    algorithm: Algorithm, row: Row, exchanges: float | None
) -> tuple[float, float]:
    """Return the minimum and maximum number of models a worker sends per gradient.

    Parameters
    ----------
    algorithm : Algorithm
        The algorithm, which declares its communication cost.
    row : Row
        A run, which supplies the settings and the number of ranks.
    exchanges : float or None
        Measured pairwise exchanges per gradient, used if the cost has no upper limit.
    """
    least, most = algorithm.models(algorithm.setup(row.trial.settings, row.trial.ranks))
    if most == inf:  # one model per exchange
        return exchanges or 0.0, exchanges or 0.0
    return least, most


def per_gradient(lines: Sequence[Line]) -> Iterator[Finding]:
    """Compare the workers' traffic per gradient with the declared cost."""
    for line in lines:
        algorithm, row = entry(line), line.group.first
        if algorithm is None or algorithm.models_sent is None or row.trial.workers < 2:
            continue
        sent = line.group.median(lambda row: row.traffic.bytes_out)
        if not row.traffic.model_bytes or sent is None:
            yield unknown(line, NO_SIZE if sent is not None else NOT_MEASURED)
            continue
        exchanges = line.group.median(lambda row: row.traffic.exchanges)
        low, high = models(algorithm, row, exchanges)
        why = "the run ended early, or its byte counts are wrong"
        more = row.fabric == "virtual" and sent > high * row.traffic.model_bytes
        if more and "push-sum" in algorithm.traits:
            why = LARGE_WEIGHT
        if other := algorithm.other_traffic:
            low, high, why = other.models, other.models, other.why
        slack = _slack(high, row)
        # `sent` excludes exchanges that overlap the last step and end after it.
        late = line.group.median(lambda row: row.traffic.drained) or 0.0
        yield judged(
            line,
            sent / row.traffic.model_bytes,
            low=max(low * (1 - EXACT) - slack - late / row.traffic.model_bytes, 0.0),
            high=high * (1 + EXACT) + slack,
            why=why,
        )


SERVER_WAYS: Mapping[str, Measure] = {
    "received": lambda row: row.traffic.server_in,
    "sent": lambda row: row.traffic.server_out,
}


def servers(lines: Sequence[Line]) -> Iterator[Finding]:
    """Compare the total traffic of the servers with the workers' declared cost."""
    for line in lines:
        algorithm, row = entry(line), line.group.first
        if algorithm is None or not row.trial.servers:
            continue
        low, high = algorithm.models(
            algorithm.setup(row.trial.settings, row.trial.ranks)
        )
        if high == inf:  # undeclared, or declared to be a result of the run
            continue
        for way, of in SERVER_WAYS.items():
            if way == "sent" and "restarts" in algorithm.traits:
                continue  # a model per update and worker, not per gradient
            carried = line.group.median(of)
            if not row.traffic.model_bytes or carried is None:
                yield unknown(line, NO_SIZE if carried is not None else NOT_MEASURED)
                continue
            slack = _slack(high, row)
            found = judged(
                line,
                carried / row.traffic.model_bytes,
                low=low * (1 - EXACT) - slack,
                high=high * (1 + EXACT) + slack,
                why="the traffic of servers and workers differs",
            )
            yield replace(found, subject=f"{found.subject}, {way}")


def _slack(expected: float, row: Row) -> float:
    """Return the tolerance, in models per gradient, for an unrecorded last round."""
    gradients = sum(row.times.steps_per_rank)
    return ceil(expected) * row.trial.workers / gradients if gradients else 0.0
