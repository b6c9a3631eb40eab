"""The search space: each algorithm's settings in every layout that can run them."""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache

from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.recommender.prediction import candidates, law_factor
from dsgd_bench.tools.recommender.prediction.candidates import AlgorithmChoice
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.estimate import Traffic, traffic_of
from dsgd_bench.tools.recommender.prediction.layout import WorkerLayout, shard_count
from dsgd_bench.tools.recommender.prediction.plan import PlanMethod
from dsgd_bench.tools.recommender.prediction.run_length import list_batches
from dsgd_bench.tools.recommender.prediction.step_time import payload_of
from dsgd_bench.tools.sample_factors.evidence import Evidence
from dsgd_bench.tools.sample_factors.factor import Factor, Unknown
from dsgd_bench.tools.sample_factors.regime import Regime

MAX_UNRANKED_WORKERS = 128
"""Most workers on which an algorithm without a sample factor is timed."""

TYPICAL_WORKERS = 8
"""Number of workers at which an algorithm's memory decides the size of a worker."""

TOO_FEW_WORKERS = "it needs two workers that compute"
TOO_LITTLE_MEMORY = "the GPUs cannot hold two workers with its state"


@dataclass(frozen=True)
class Option:
    """A method that can run, with its sample factor if it skips no exchange."""

    method: PlanMethod
    traffic: Traffic
    factor: Factor | Unknown


class Options:
    """Lists options, and keeps them for clusters that differ only in speed."""

    def __init__(self, evidence: Evidence) -> None:
        self._evidence = evidence
        self._offered = cache(self._list_offered)
        self._known: dict[object, list[Option | str]] = {}

    def of(
        self, cluster: Cluster, entrant: AlgorithmChoice, *, varies: bool
    ) -> tuple[list[Option], str]:
        """Return an entrant's options, and the reason why the last other one fails.

        If it `varies`, it takes all settings that have evidence on a layout's workers.
        """
        has_two = cluster.conditions.workers > 1
        found: list[Option | str] = [TOO_LITTLE_MEMORY if has_two else TOO_FEW_WORKERS]
        trainable = cluster.model.trainable
        variants = self._offered(entrant.kind, 2, trainable) if varies else [entrant]
        most_workers = math.inf if cluster.conditions.settings else MAX_UNRANKED_WORKERS
        for layout in _list_layouts(cluster, variants):
            if not varies and layout.workers > most_workers:
                continue
            key = entrant.label, varies, layout, cluster.model, cluster.length
            if key not in self._known:
                if varies:
                    variants = self._offered(entrant.kind, layout.workers, trainable)
                self._known[key] = [
                    self._check(cluster, method)
                    for variant in variants
                    for method in _list_methods(cluster, variant, layout)
                ]
            found += self._known[key]
        reason = next(each for each in reversed(found) if isinstance(each, str))
        return [each for each in found if isinstance(each, Option)], reason

    def _list_offered(
        self, kind: str, workers: int, trainable: int
    ) -> list[AlgorithmChoice]:
        return candidates.with_evidence(self._evidence, kind, workers, trainable)

    def _check(self, cluster: Cluster, method: PlanMethod) -> Option | str:
        """Return a method's option, or the reason why it cannot run."""
        candidate, layout = method.candidate, method.layout
        try:
            workers = method.setup.workers
        except ConfigError as error:
            return str(error)
        if workers < 2 and not method.is_baseline:
            is_enlarged = layout.ranks_per_worker > cluster.group
            return TOO_LITTLE_MEMORY if is_enlarged else TOO_FEW_WORKERS
        is_requested_anyway = cluster.conditions.settings and method.why_only_in_studies
        lowest, reason = law_factor.lowest_factor(method), method.why_unsupported()
        if reason and not is_requested_anyway:
            return reason
        if cluster.model.gpus_needed(method.state_bytes) > layout.shards:
            return "its state does not fit the GPUs"
        if not list_batches(cluster.length, method.computing_ranks):
            return "its workers cannot share the global batch"
        payload = payload_of(cluster, method)
        traffic = traffic_of(method, payload)
        regime = Regime(traffic.period, 1 / traffic.period, math.nan, payload.ratio)
        kind, settings = candidate.kind, candidate.settings
        factor = self._evidence.factor(kind, settings, workers, regime, lowest)
        return Option(method, traffic, factor)


def _list_methods(
    cluster: Cluster, candidate: AlgorithmChoice, layout: WorkerLayout
) -> Iterator[PlanMethod]:
    """Yield a candidate's method; AllReduce-SGD with and without overlap."""
    method = PlanMethod(candidate, layout, cluster.model)
    if method.is_all_reduce:
        yield PlanMethod(candidate, layout, cluster.model, overlaps=True)
    if not (method.is_baseline and layout.is_sharded):  # HSDP always overlaps
        yield method


def _list_layouts(
    cluster: Cluster, variants: list[AlgorithmChoice]
) -> list[WorkerLayout]:
    """Return the unsharded layouts, and those with the fewest shards that fit.

    AllReduce-SGD takes the same steps with any workers, so it forms none unless it must
    be sharded. Other workers of several GPUs gain FSDP's overlap and NICs by sharding.
    """
    shapes: dict[tuple[int, bool], None] = {}
    over_all: list[WorkerLayout] = []
    for variant in variants:
        workers = min(TYPICAL_WORKERS, cluster.conditions.ranks)
        method = PlanMethod(variant, WorkerLayout(workers), cluster.model)
        try:
            needed = cluster.model.gpus_needed(method.state_bytes)
        except ConfigError:  # its graph needs another number of workers
            needed = cluster.model.gpus_needed(cluster.model.state_bytes())
        group = 1 if method.is_all_reduce else cluster.group
        if needed == 1:
            shapes[group, False] = None
        if max(needed, group) > 1:
            shapes[shard_count(needed, cluster.group, cluster.per_node), True] = None
        if method.is_baseline and needed > cluster.per_node:
            flat = cluster.layouts(1, is_sharded=False)
            over_all = [WorkerLayout(1, each.ranks, is_sharded=True) for each in flat]
    grouped = (
        layout
        for size, is_sharded in shapes
        for layout in cluster.layouts(size, is_sharded=is_sharded)
    )
    return list(dict.fromkeys((*grouped, *over_all)))
