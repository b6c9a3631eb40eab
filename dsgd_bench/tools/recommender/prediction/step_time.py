"""The simulated time per step of a plan.

The simulation makes these assumptions:

- Gradient times are proportional to the tokens, and vary by 5 % per GPU and
  micro-batch. If the preset has no GPU, an estimated gradient time is that of an H100.
- The all-reduce overlaps with the last micro-batch in eight buckets, or uses one bucket
  if that is faster.
- Compression does not overlap. Its time follows from the GPU's memory bandwidth, unless
  a profile has measured it.
- Congestion is drawn at random for each link, so times on a shared network are less
  precise.

Tests find these shortened simulations within 3 % of full ones in step time, and within
25 % in staleness. Not all fixed costs are modeled, so the errors are larger for small
models and short steps.
"""

import hashlib
import math
from dataclasses import replace
from functools import lru_cache

import numpy as np
from msgspec import structs

from dsgd_bench.fabric.virtual.ports import per_byte
from dsgd_bench.spec.model_size import DEFAULT_GPU, PRECISION_BYTES
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.trial import SlowdownSpec, Trial
from dsgd_bench.tools.recommender.condition_studies import with_algorithm
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.law_factor import lowest_factor
from dsgd_bench.tools.recommender.prediction.layout import WorkerLayout
from dsgd_bench.tools.recommender.prediction.plan import Plan, PlanMethod
from dsgd_bench.tools.recommender.timing import compression, steady_state
from dsgd_bench.tools.recommender.timing.compression import ExchangedModel, Payload
from dsgd_bench.tools.recommender.timing.merged_steps import (
    SAMPLED_STEPS,
    Floats,
    GradientSamples,
)
from dsgd_bench.tools.recommender.timing.steady_state import SteadyState, Work
from dsgd_bench.tools.sample_factors.factor import Factor


class Timer:
    """Times plans, and reuses a timing wherever its inputs recur.

    A plan on one node is the same at any bandwidth, and one without the stragglers at
    any slowdown.
    """

    def __init__(self) -> None:
        self._states: dict[bytes, SteadyState] = {}

    def time(self, cluster: Cluster, plan: Plan) -> SteadyState:
        """Return a plan's steady state; its step is one `Plan.global_batch`.

        Raises
        ------
        ConfigError
            If the algorithm cannot run with these settings and workers.
        """
        method, layout = plan.method, plan.layout
        # Only the last micro-batch overlaps with the all-reduce.
        passes = plan.batch.accumulation if method.overlaps else 1
        samples = _sample_gradients(cluster, plan, passes)
        added, on_nics = (
            x / passes for x in cluster.seconds_within(layout, plan.batch)
        )
        overheads = np.full(layout.workers, added)
        marks = isinstance(lowest_factor(method), Factor)
        payload = payload_of(cluster, method)
        work = Work(payload, samples, overheads, on_nics, marks=marks)

        # Plans with the same trial and work share one measurement.
        trial = _trial(cluster, plan)
        scalars = trial, work.payload, work.nic_seconds, samples.persistence
        digest = hashlib.sha256(repr(scalars).encode())
        for array in samples.seconds, samples.factors, work.overheads:
            digest.update(array.tobytes())
        if (key := digest.digest()) not in self._states:
            self._states[key] = steady_state.measure(trial, work)
        state = self._states[key]

        last = state.step_seconds * method.setup.workers / layout.workers
        computing = last * (1 - state.communication_share)
        seconds = last + (passes - 1) * (computing + added)
        share = 1 - passes * computing / seconds
        return replace(state, step_seconds=seconds, communication_share=share)


def payload_of(cluster: Cluster, method: PlanMethod) -> Payload:
    """Return the model as a method sends it between workers."""
    model, shards = cluster.model, method.layout.shards
    if model.gpu is None:  # a site has at least the GPUs that hold the state
        site = replace(model, gpu=DEFAULT_GPU)
        shards = max(shards, site.gpus_needed(model.state_bytes()))
    nbytes = model.trainable * PRECISION_BYTES[method.precision]
    exchanged = ExchangedModel(
        nbytes, model.trainable, model.gpu or DEFAULT_GPU, shards
    )
    network = cluster.network_between(method.layout)
    return compression.payload_of(method.exchange.spec, exchanged, network)


def network_of(cluster: Cluster, plan: Plan) -> NetworkSpec:
    """Return the network in which each worker of a plan is a single rank."""
    layout = plan.layout
    network = cluster.network_between(layout)
    if plan.method.is_all_reduce and layout.ranks_per_worker == 1:
        network = cluster.network_of_all_reduce(layout)
    if network.background.probability:  # other jobs come and go once per exchange
        compute = plan.batch.tokens * cluster.length.seconds_per_token
        nbytes = payload_of(cluster, plan.method).wire_bytes
        transfer = nbytes * per_byte(network.inter_node.bandwidth)
        period = plan.method.setup.every * compute + transfer
        background = structs.replace(network.background, period=period)
        network = structs.replace(network, background=background)
    return network


def _trial(cluster: Cluster, plan: Plan) -> Trial:
    layout, exchange = plan.layout, plan.method.exchange
    return structs.replace(
        with_algorithm(cluster.template, exchange.kind, dict(exchange.settings)),
        ranks=layout.workers,
        network=network_of(cluster, plan),
        slowdown=SlowdownSpec(links=cluster.slow_links(layout)),
    )


def _sample_gradients(cluster: Cluster, plan: Plan, passes: int) -> GradientSamples:
    """Return the times of each worker's slowest rank for 1 / `passes` of a step."""
    layout, batch = plan.layout, plan.batch
    mean = batch.tokens * cluster.length.seconds_per_token / passes
    variation = cluster.template.compute.variation / math.sqrt(batch.accumulation)
    draws = _normal_draws(cluster.conditions.ranks)[: layout.ranks]
    seconds = mean * (1 + variation * draws)
    if plan.method.balances:
        seconds *= cluster.shares(layout, batch.sequences)[:, None]
    unslowed = _slowest(seconds, layout)
    slowed = _slowest(seconds * cluster.slowdowns(layout), layout)
    persistence = cluster.persistence * cluster.conditions.gradient_seconds / mean
    persistence = max(1.0, persistence) if cluster.conditions.speeds else 1.0
    return GradientSamples(unslowed, slowed / unslowed, persistence)


def _slowest(seconds: Floats, layout: WorkerLayout) -> Floats:
    longest: Floats = seconds.reshape(layout.workers, -1, SAMPLED_STEPS).max(axis=1)
    return longest


@lru_cache(maxsize=2)
def _normal_draws(ranks: int) -> Floats:
    """Return draws of mean 0 for each rank, which do not depend on their number."""
    draws = np.random.default_rng(0).standard_normal((ranks, SAMPLED_STEPS))
    centered: Floats = draws - draws.mean(axis=1, keepdims=True)
    return centered
