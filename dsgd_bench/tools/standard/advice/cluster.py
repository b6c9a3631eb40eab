"""The cluster of one job size, as its diagnosis describes it."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from functools import cached_property

from msgspec import structs

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Fault, Finding
from dsgd_bench.analysis.diagnosis.slow_ranks import SCATTER_FACTOR
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.tools.standard.hours.batch_curve import BatchCurve
from dsgd_bench.tools.standard.hours.cluster_state import (
    ClusterState,
    find_state,
    move_model,
)


@dataclass(frozen=True)
class Cluster:
    """The ranks of a job, and the faults with which the job has ended.

    A *unit* is what a user can leave out: a node, or a rank if there is only one node.
    `fixed_fraction` is the share of a gradient's time that no balancing could move.
    """

    size: JobSize
    diagnosis: Diagnosis
    fixed_fraction: float = 0.0

    @cached_property
    def faults(self) -> list[Finding]:
        """The findings that have not ended."""
        return [finding for finding in self.diagnosis.findings if not finding.has_ended]

    @cached_property
    def state(self) -> ClusterState:
        """The speeds with these faults."""
        return find_state(self.diagnosis, self.faults)

    @property
    def unit_name(self) -> str:
        """``node`` or ``rank``."""
        return "node" if self.size.nodes > 1 else "rank"

    @cached_property
    def units(self) -> list[list[int]]:
        """The ranks of each unit."""
        size, hosts = self.size, self.diagnosis.hosts
        if size.nodes <= 1:
            return [[rank] for rank in range(size.ranks)]
        has_hosts = len(hosts) == size.ranks and len(set(hosts)) == size.nodes
        by_node: dict[object, list[int]] = {}
        for rank in range(size.ranks):
            node = hosts[rank] if has_hosts else rank // size.ranks_per_node
            by_node.setdefault(node, []).append(rank)
        return list(by_node.values())

    def find_affected(self, fault: Fault) -> frozenset[int]:
        """Return the ranks that have a kind of fault."""
        ranks = [finding.ranks for finding in self.faults if finding.fault is fault]
        return frozenset().union(*ranks)

    def find_steadily_slow(self) -> frozenset[int]:
        """Return the ranks that would be slow even without their stalls."""
        slow, diagnosis = self.find_affected(Fault.SLOW_RANK), self.diagnosis
        if not (shares := diagnosis.stall_shares):
            return slow
        steady = {rank: diagnosis.paces[rank] * (1 - shares[rank]) for rank in slow}
        return frozenset(rank for rank in slow if steady[rank] > SCATTER_FACTOR)

    def list_stall_shares(self, excluded: Collection[int]) -> tuple[float, ...]:
        """Return the share of present stalls in the time of each remaining rank."""
        slow = self.find_affected(Fault.SLOW_RANK)
        return tuple(
            share if rank in slow else 0.0
            for rank, share in enumerate(self.diagnosis.stall_shares)
            if rank not in excluded
        )

    def list_hosts(self, ranks: Iterable[int]) -> tuple[str, ...]:
        """Return the hosts of `ranks`; none if the units are the ranks of one node."""
        if self.size.nodes <= 1:
            return ()
        hosts = [self.diagnosis.hosts[rank] for rank in sorted(ranks)]
        return tuple(dict.fromkeys(hosts))

    def round_to_units(self, ranks: Iterable[int]) -> frozenset[int]:
        """Return all ranks of the units that have any of `ranks`."""
        chosen = set(ranks)
        touched = [unit for unit in self.units if not chosen.isdisjoint(unit)]
        return frozenset().union(*touched)

    def can_spare(self, ranks: Collection[int]) -> bool:
        """Return whether two units remain without `ranks`; one has a row of its own."""
        return sum(unit[0] not in ranks for unit in self.units) > 1

    def select_runs(self, group: RunGroup) -> tuple[RunGroup, ClusterState]:
        """Return the runs that had the same faults, if possible the present ones."""
        finished = [run for run in group.runs if run.times.samples_per_second]
        during = [self._list_faults_during(run) for run in finished]
        if all(faults == self.faults for faults in during):
            return group, self.state
        chosen = self.faults if self.faults in during else during[0]
        runs = [run for run in finished if self._list_faults_during(run) == chosen]
        return RunGroup(tuple(runs)), find_state(self.diagnosis, chosen)

    def move_curve(
        self, curve: BatchCurve, state: ClusterState, excluded: Collection[int] = ()
    ) -> BatchCurve:
        """Return the curve of a form at other speeds, without the `excluded` ranks.

        Fewer workers are assumed to keep the time of a transfer.
        """
        kept = [rank for rank in range(self.size.ranks) if rank not in excluded]
        model = curve.model
        workers = model.workers - len(excluded) // model.ranks_per_worker
        delays = tuple(model.delays[rank] for rank in kept) if model.delays else ()
        model = model._replace(workers=workers, delays=delays)
        slowdown = curve.slowdown
        if slowdown.ranks:
            slowed = tuple(kept.index(rank) for rank in slowdown.ranks if rank in kept)
            slowdown = (
                structs.replace(slowdown, ranks=slowed) if slowed else SlowdownSpec()
            )
        return replace(
            curve,
            model=move_model(model, self.state, state.select(kept)),
            slowdown=slowdown,
            # The model's errors under a fault say nothing about steps without it.
            residuals={} if self.faults else curve.residuals,
            is_hypothetical=True,
        )

    def _list_faults_during(self, run: RunMetrics) -> list[Finding]:
        return [
            finding
            for finding in self.diagnosis.findings
            if finding.trials is None or run.trial.id in finding.trials
        ]
