"""Closed-form estimates of step times, which choose the plans that are simulated.

No estimate is ever reported. It only has to be optimistic, and to rank similar plans.
"""

import math
from dataclasses import dataclass
from functools import cache
from statistics import NormalDist

import numpy as np

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.facts import evaluate_amount
from dsgd_bench.fabric.base import GROUP_BUCKETS
from dsgd_bench.fabric.virtual.ports import per_byte
from dsgd_bench.spec.machine_profile import bus_factor
from dsgd_bench.spec.trial import FORWARD_FRACTION
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.layout import WorkerLayout
from dsgd_bench.tools.recommender.prediction.plan import PlanMethod
from dsgd_bench.tools.recommender.prediction.run_length import RankBatch, list_batches
from dsgd_bench.tools.recommender.timing.compression import Payload, uncompressed
from dsgd_bench.tools.recommender.timing.merged_steps import (
    Floats,
    never_waits,
    period_of,
)
from dsgd_bench.tools.recommender.timing.timing_run import in_lockstep


@dataclass(frozen=True)
class Traffic:
    """A method's communication per step, on any network.

    Attributes
    ----------
    nbytes, hops : float
        Bytes on the busiest link, and message latencies in a row.
    hidden : float
        Share of a step's computation that can overlap with them.
    period : int
        Steps per exchange.
    codec_seconds : float
        Time for compression.
    """

    nbytes: float
    hops: float
    hidden: float
    period: int
    codec_seconds: float


def traffic_of(method: PlanMethod, payload: Payload) -> Traffic:
    """Return a method's traffic from its facts, if it skips no exchange."""
    spec = uncompressed(method.exchange.spec)
    algorithm, workers = ALGORITHMS[spec.kind], method.layout.workers
    setup = algorithm.setup(spec.settings, workers)
    period, (least, most) = period_of(algorithm, setup), algorithm.models(setup)
    models, hops = least or (most if math.isfinite(most) else 1.0), 1.0
    if algorithm.traffic == "all-reduce":
        models, hops = models * bus_factor(workers), math.log2(workers)
    elif setup.servers:
        models *= setup.workers
    delay = evaluate_amount(algorithm.delay, setup)
    hidden = min(1.0, delay * evaluate_amount(algorithm.fragments, setup) / period)
    if method.overlaps:
        hidden = (1 - FORWARD_FRACTION) * (1 - 1 / GROUP_BUCKETS)
    elif never_waits(algorithm) or (algorithm.overlapped_form_of and period == 1):
        hidden = 1.0
    nbytes = models * payload.wire_bytes
    return Traffic(nbytes, hops / period, hidden, period, payload.seconds / period)


@dataclass(frozen=True)
class StepTimeEstimate:
    """The step times of one method, for each of its `batches`.

    Attributes
    ----------
    busy, hidden : array of shape (batches,)
        Time without communication between workers, and the part that can overlap.
    transfer : float
        Time of that communication.
    steps : array of shape (batches,)
        Steps of AllReduce-SGD per token of the run.
    """

    batches: tuple[RankBatch, ...]
    busy: Floats
    hidden: Floats
    transfer: float
    steps: Floats

    def seconds(self, correction: float) -> Floats:
        """Return the step times if communication takes `correction` times as long."""
        return self.busy + np.maximum(0.0, correction * self.transfer - self.hidden)

    def correction(self, index: int, seconds: float) -> float:
        """Return the correction that explains a simulated step time."""
        return float(seconds - self.busy[index] + self.hidden[index]) / self.transfer


class Estimator:
    """Estimates the step times of methods on one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._columns = cache(self._tabulate_batches)
        self._link = cache(self._find_slowest_link)

    def estimate(self, method: PlanMethod, traffic: Traffic) -> StepTimeEstimate:
        """Return the estimate for every batch that a method can take."""
        cluster, layout, ranks = self._cluster, method.layout, method.computing_ranks
        batches = list_batches(cluster.length, ranks)
        compute, accumulation, within, steps = self._columns(layout, ranks)
        paces, lag = cluster.paces(layout)[: method.setup.workers], 0.0
        if method.balances:
            size = layout.ranks_per_worker
            shares = (cluster.shares(layout, each.sequences) for each in batches)
            compute = compute * [(each[::size] * paces).max() for each in shares]
        elif in_lockstep(method.algorithm):
            compute = compute * paces.max()
        else:
            compute = compute / (1 / paces).mean()
        if paces.max() == paces.min():
            lag = _expected_maximum(layout.ranks_per_worker)
            if method.algorithm.waits_for == "all":
                lag += (_expected_maximum(ranks) - lag) / traffic.period
        compute *= 1 + cluster.template.compute.variation * lag / np.sqrt(accumulation)
        hidden = traffic.hidden * compute / (accumulation if method.overlaps else 1)
        byte_seconds, latency = self._link(layout)
        if method.algorithm.traffic == "all-reduce" and cluster.nodes(layout) > 1:
            byte_seconds *= cluster.congestion_factor(cluster.nodes(layout))
            if layout.ranks_per_worker == 1:  # only one vector per node crosses links
                byte_seconds *= bus_factor(cluster.nodes(layout)) / bus_factor(ranks)
                byte_seconds /= cluster.per_node
        transfer = traffic.nbytes * byte_seconds + traffic.hops * latency
        busy = compute + within + traffic.codec_seconds
        return StepTimeEstimate(batches, busy, hidden, transfer, steps)

    def _tabulate_batches(self, layout: WorkerLayout, ranks: int) -> Floats:
        cluster, length = self._cluster, self._cluster.length
        rows = [
            (
                batch.tokens * length.seconds_per_token,
                batch.accumulation,
                cluster.seconds_within(layout, batch)[0],
                length.batch_factor(batch.tokens * ranks) / (batch.tokens * ranks),
            )
            for batch in list_batches(length, ranks)
        ]
        return np.array(rows).T

    def _find_slowest_link(self, layout: WorkerLayout) -> tuple[float, float]:
        """Return a worker's seconds per byte, and per message."""
        network = self._cluster.network_between(layout)
        if layout.workers <= network.ranks_per_node:
            return per_byte(network.intra_node.bandwidth), network.intra_node.latency
        link, slow = network.inter_node, self._cluster.slow_links(layout)
        shared = per_byte(link.bandwidth) * network.ranks_per_node / network.rails
        return max(shared, per_byte(slow.bandwidth)), link.latency


@cache
def _expected_maximum(count: int) -> float:
    """Return Blom's approximation for the maximum of standard normal variables."""
    return NormalDist().inv_cdf((count - 0.375) / (count + 0.25))
