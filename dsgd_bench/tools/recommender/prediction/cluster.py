"""The machine as a plan sees it: its nodes in order of speed, and their links."""

import math
from dataclasses import replace
from functools import cache

import numpy as np
from msgspec import structs
from numpy.typing import NDArray

from dsgd_bench.config.cluster import with_inter_node_link
from dsgd_bench.config.sweep import Table
from dsgd_bench.exchanges.codecs import FLOAT32_BYTES
from dsgd_bench.exchanges.collective.batch_shares import MIN_GAIN, divide_batch
from dsgd_bench.fabric.virtual.network import Interconnect, exposed_seconds
from dsgd_bench.spec import model_size
from dsgd_bench.spec.network import (
    PCIE_STAGING,
    AllReduceSpec,
    BackgroundSpec,
    NetworkSpec,
    StagingSpec,
    UpdateSpec,
)
from dsgd_bench.spec.trial import (
    FORWARD_FRACTION,
    OptimizerSpec,
    SlowdownSpec,
    SlowLinksSpec,
)
from dsgd_bench.tools.recommender import condition_studies
from dsgd_bench.tools.recommender.conditions import (
    Conditions,
    network_of,
)
from dsgd_bench.tools.recommender.prediction.layout import WorkerLayout, model_of
from dsgd_bench.tools.recommender.prediction.run_length import RankBatch, run_length
from dsgd_bench.tools.recommender.timing import merged_steps
from dsgd_bench.tools.recommender.timing.merged_steps import SAMPLED_STEPS, Floats

SIGNIFICANT_BITS = 3
"""Precision of the numbers of workers that are tried: 1 to 8, 10, 12, 14, 16, 20..."""

SPEED_STEP = 1.1
"""Ratio of two nodes' speeds from which a plan without the slower one is tried."""


class Cluster:
    """The nodes of some `Conditions`, of which a plan uses the fastest.

    Attributes
    ----------
    unit, unit_name : int, str
        Ranks that are used or left out together: a node, or else a worker.
    template : Trial
        A trial whose ranks, algorithm and network a timing run replaces.
    persistence : float
        Number of consecutive gradients that have the same slowdown.

    Raises
    ------
    ConfigError
        If the conditions are invalid.
    """

    def __init__(self, conditions: Conditions) -> None:
        network, ranks = conditions.network(), conditions.ranks
        condition_studies.check_counts(conditions, network)
        self.conditions, self.per_node = conditions, network.ranks_per_node
        self.model, self.length = model_of(conditions), run_length(conditions)
        self.group = conditions.group_size
        self.unit = conditions.gpus_per_node or self.group
        self.unit_name = "worker" if self.group > 1 else "rank"
        if conditions.gpus_per_node:
            self.unit_name = "node"
        flat = condition_studies.flat_baseline(conditions)
        self.template = structs.replace(
            flat, optimizer=OptimizerSpec(), slowdown=SlowdownSpec()
        )
        seconds = np.full((ranks, SAMPLED_STEPS), conditions.gradient_seconds)
        samples = merged_steps.with_slowdowns(flat, seconds)
        self._slowdown = flat.slowdown
        self.persistence = samples.persistence
        self._sort_units(samples.factors)
        self.network_between = cache(self._network_between)
        self.shares = cache(self._shares)
        self._transfers_within = cache(self._time_transfers_within)

    def _sort_units(self, factors: Floats) -> None:
        given, unit = self.conditions, self.unit
        slow_links = given.slow_links * self.group if given.link_bandwidth else 0
        is_slow_link = np.arange(given.ranks) < slow_links
        paces = factors.mean(axis=1).reshape(-1, unit).max(axis=1)
        self._order = order = np.lexsort((paces, is_slow_link[::unit]))
        self._by_speed = (order[:, None] * unit + np.arange(unit)).ravel()
        self._factors, self._paces = factors, factors.mean(axis=1)
        self._is_slow_link = is_slow_link
        is_worse = paces[order][1:] > SPEED_STEP * paces[order][:-1]
        is_worse |= np.diff(is_slow_link[::unit][order])
        self._limits = [*(unit * (np.flatnonzero(is_worse) + 1)).tolist(), given.ranks]

    def _ranks(self, layout: WorkerLayout) -> NDArray[np.int64]:
        """Return the fastest ranks in launch order, which decides who is the server."""
        return np.sort(self._by_speed[: layout.ranks])

    def layouts(self, size: int, *, is_sharded: bool) -> list[WorkerLayout]:
        """Return layouts with workers of `size` ranks, from one node to all.

        Among them is the largest one without each group of slow nodes.
        """
        block = max(size, self.unit)
        counts = {limit // block for limit in self._limits}
        counts |= {
            leading << shift
            for leading in range(1 << SIGNIFICANT_BITS)
            for shift in range(self.conditions.ranks.bit_length())
        }
        return [
            WorkerLayout(count * block // size, size, is_sharded)
            for count in sorted(counts)
            if 0 < count * block <= self.conditions.ranks
        ]

    def slow_groups(self, layout: WorkerLayout) -> int:
        """Return the number of groups of slower nodes that a layout reaches into."""
        return sum(limit < layout.ranks for limit in self._limits)

    def unused(self, layout: WorkerLayout) -> list[int]:
        """Return the slower nodes that a layout leaves out."""
        limit = self._limits[self.slow_groups(layout)]
        return sorted(self._order[limit // self.unit :].tolist())

    def nodes(self, layout: WorkerLayout) -> int:
        """Return the number of nodes that a layout occupies."""
        return math.ceil(layout.ranks / self.per_node)

    def slowdowns(self, layout: WorkerLayout) -> Floats:
        """Return samples of each rank's slowdown, shape (ranks, samples)."""
        return self._factors[self._ranks(layout)]

    def paces(self, layout: WorkerLayout) -> Floats:
        """Return the mean slowdown of each worker's slowest rank."""
        paces: Floats = (
            self._paces[self._ranks(layout)].reshape(layout.workers, -1).max(1)
        )
        return paces

    def _shares(self, layout: WorkerLayout, sequences: int) -> Floats:
        """Return each rank's work under a `BalancedSampler`, relative to the mean."""
        paces = self.paces(layout).repeat(layout.ranks_per_worker)
        batches = divide_batch(sequences * layout.ranks, 1 / paces)
        shares: Floats = np.array(batches) / sequences
        pays_off = (shares * paces).max() <= (1 - MIN_GAIN) * paces.max()
        return shares if pays_off else np.ones_like(shares)

    def slow_links(self, layout: WorkerLayout) -> SlowLinksSpec:
        """Return the slow links between the workers of a layout."""
        is_slow = self._is_slow_link[self._ranks(layout)].reshape(layout.workers, -1)
        if not (workers := np.flatnonzero(is_slow.any(axis=1)).tolist()):
            return SlowLinksSpec()
        bandwidth = (self.conditions.link_bandwidth or 0.0) * self._span(layout)
        return SlowLinksSpec(ranks=tuple(workers), bandwidth=bandwidth)

    def slowdown_table(self, layout: WorkerLayout, share: float = 1.0) -> Table:
        """Return the ``[slowdown]`` of a study on the ranks of a layout.

        The stragglers prolong only a `share` of that study's gradient time.
        """
        place = {rank: k for k, rank in enumerate(self._ranks(layout).tolist())}
        given = self._slowdown
        table: Table = {}
        speeds = [
            f"{seconds},{place[int(rank)]},{1 + share * (float(factor) - 1):g}"
            for seconds, rank, factor in (line.split(",") for line in given.speeds)
            if int(rank) in place
        ]
        slow = [place[rank] for rank in given.ranks if rank in place]
        if speeds:
            table = {"kind": "recorded", "speeds": speeds}
        elif slow and given.factor > 1:
            factor = 1 + share * (given.factor - 1)
            table = {"kind": "constant", "ranks": slow, "factor": factor}
        if (links := self.slow_links(layout)).ranks:
            table["links"] = {"ranks": list(links.ranks), "bandwidth": links.bandwidth}
        return table

    def _span(self, layout: WorkerLayout) -> int:
        return math.ceil(layout.ranks_per_worker / self.per_node)

    def _network_between(self, layout: WorkerLayout) -> NetworkSpec:
        """Return the network in which each worker of a layout is a single rank."""
        given, size = self.conditions, layout.ranks_per_worker
        nics = given.nics_per_worker if layout.is_replicated else None
        given = replace(given, ranks_per_worker=size, nics_per_worker=nics)
        network = network_of(given, layout.ranks, is_sharded=layout.is_sharded)
        if (span := self._span(layout)) > 1:
            bandwidth = span * network.inter_node.bandwidth
            link = structs.replace(network.inter_node, bandwidth=bandwidth)
            network = with_inter_node_link(network, link)
        if self.model.gpu:
            bus, core = PCIE_STAGING.bandwidth, PCIE_STAGING.host_rate
            rates = layout.shards * bus, layout.shards * core
            # A profile's costs of updates and codecs are those of the host's CPU.
            on_gpus = {"staging": StagingSpec(*rates), "update": UpdateSpec()}
            network = structs.replace(network, **on_gpus)
        per_node = max(1, self.per_node // size)
        rails = min(network.rails, per_node)
        return structs.replace(network, ranks_per_node=per_node, rails=rails)

    def network_of_all_reduce(self, layout: WorkerLayout) -> NetworkSpec:
        """Return the network of DDP, which reduces within a node and uses all NICs."""
        network = self.network_between(layout)
        if self.group == 1:
            return network
        bandwidth = network.rails * network.inter_node.bandwidth
        return structs.replace(
            network,
            inter_node=structs.replace(network.inter_node, bandwidth=bandwidth),
            rails=1,
            allreduce=structs.replace(network.allreduce, algorithm="hierarchical"),
        )

    def _time_transfers_within(
        self, worker: WorkerLayout, has_slow_link: bool
    ) -> tuple[float, float]:
        """Return a worker's times to distribute its model and to reduce a gradient.

        FSDP's all-gather and reduce-scatter are each half an all-reduce, without
        in-network reduction. An unsharded worker broadcasts and reduces in float32.
        """
        model, size = self.model, worker.ranks_per_worker
        given = replace(self.conditions, ranks_per_worker="node")
        spec = structs.replace(network_of(given, size, is_sharded=True), wire_bytes=0)
        if not worker.is_sharded:
            group = Interconnect(spec, 1, ranks_per_worker=size)
            seconds = group.group_seconds(model.trainable * FLOAT32_BYTES)
            return seconds, seconds
        allreduce = structs.replace(
            spec.allreduce, intra_node_speedup=1.0, setup_seconds=0.0
        )
        stretch = 1.0
        if size <= self.per_node:  # measured limits are those between nodes
            allreduce = AllReduceSpec(allreduce.algorithm)
        else:
            stretch = self.congestion_factor(self._span(worker))
        spec = structs.replace(spec, allreduce=allreduce, background=BackgroundSpec())
        link = SlowLinksSpec(ranks=(0,), bandwidth=given.link_bandwidth or 0.0)
        group = Interconnect(spec, size, slow=link if has_slow_link else None)
        layers, _ = model_size.transformer_layers(model.parameters)
        nbytes = model_size.PRECISION_BYTES[model.precision] / layers
        gather, scatter = (
            stretch * layers * sum(group.collective("all-reduce", n * nbytes, 0, 0)) / 2
            for n in (model.parameters, model.trainable)
        )
        return gather, scatter

    def congestion_factor(self, nodes: int) -> float:
        """Return the mean slowdown of a transfer that needs the links of `nodes`."""
        idle = (1 - self.conditions.congestion) ** nodes
        return 1 / (1 - (1 - idle) * self.conditions.congestion_share)

    def seconds_within(
        self, layout: WorkerLayout, batch: RankBatch
    ) -> tuple[float, float]:
        """Return the time that a worker's own transfers add to a step, and use NICs.

        In every micro-batch of FSDP, the forward pass overlaps layer by layer with an
        all-gather, and the backward pass with another one and the reduce-scatter. An
        unsharded worker blocks once per step.
        """
        if layout.ranks_per_worker == 1:
            return 0.0, 0.0
        has_slow_link = bool(self._is_slow_link[self._by_speed[layout.ranks - 1]])
        worker = WorkerLayout(1, layout.ranks_per_worker, layout.is_sharded)
        gather, scatter = self._transfers_within(worker, has_slow_link)
        if not layout.is_sharded:
            return gather + scatter, 0.0
        layers, _ = model_size.transformer_layers(self.model.parameters)
        compute = batch.tokens * self.length.seconds_per_token / batch.accumulation
        forward = FORWARD_FRACTION * compute
        added = exposed_seconds(gather, forward, layers)
        added += exposed_seconds(gather + scatter, compute - forward, layers)
        on_nics = (2 * gather + scatter) * (self._span(layout) > 1)
        return batch.accumulation * added, batch.accumulation * on_nics
