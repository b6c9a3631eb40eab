"""A benchmark's results, arranged by condition, algorithm and size of the job."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from dsgd_bench.analysis.aggregation import RunGroup, seconds_per_epoch, trial_info
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.spec.trial import Trial

BASELINE = "allreduce"

BALANCED = "allreduce-balanced"
"""The form of the baseline that gives a slow rank less work."""

ALGORITHM_ROWS = {
    "allreduce-bucketed, buckets 8": BASELINE,
    BALANCED: BASELINE,
    "adpsgd": "adpsgd",
    "dasgd": "dasgd",
    "sgp": "sgp",
    "odsgd, warmup 0": "odsgd",
}
"""Label of each algorithm of the definition -> its row, which shows its faster form."""

UNDISTURBED = "undisturbed"

CONDITIONS = {
    "none": UNDISTURBED,
    "3x on rank 0, added": "slow rank",
    "2x with tail 3 on all ranks, added": "heavy tail",
}
"""Label of each slowdown of the definition -> the name of its condition."""

MIN_LEAD = 1.02
"""Ratio of two throughputs below which they are tied."""


class JobSize(NamedTuple):
    """The size of a job, which is a column of the answer."""

    nodes: int
    ranks: int


class CellPosition(NamedTuple):
    """The place of a cell in the answer."""

    condition: str
    algorithm: str
    size: JobSize

    @classmethod
    def of(cls, trial: TrialInfo, nodes: int) -> "CellPosition":
        """Return the place of a trial; one with other settings keeps its own label."""
        return cls(
            CONDITIONS.get(trial.slowdown, trial.slowdown),
            ALGORITHM_ROWS.get(trial.label, trial.label),
            JobSize(nodes, trial.ranks),
        )


@dataclass(frozen=True)
class ThroughputGrid:
    """The cells of the answer.

    Attributes
    ----------
    measured : dict
        The runs of each cell that has a throughput.
    absent : dict
        For each other cell, why its trials were omitted; empty if they failed.
    is_complete : bool
        Whether every requested trial has ended.
    partly_omitted : frozenset
        The measured cells of which some trials were omitted.
    """

    measured: dict[CellPosition, RunGroup]
    absent: dict[CellPosition, str]
    is_complete: bool = True
    partly_omitted: frozenset[CellPosition] = frozenset()

    @classmethod
    def of(
        cls, groups: Sequence[RunGroup], omitted: Sequence[tuple[Trial, str]]
    ) -> "ThroughputGrid":
        """Arrange the runs and the omitted trials of one benchmark."""
        nodes = {
            group.first.trial.ranks: group.nodes for group in groups if group.nodes
        }
        measured, absent = {}, {}
        for group in sorted(groups, key=throughput):
            trial = group.first.trial
            position = CellPosition.of(trial, group.nodes or nodes.get(trial.ranks, 0))
            if throughput(group):
                measured[position] = group
            else:
                absent[position] = ""
        for each, reason in sorted(omitted, key=lambda pair: pair[1]):
            count = each.planned_nodes or nodes.get(each.mpi_ranks, 0)
            absent[CellPosition.of(trial_info(each, ""), count)] = reason
        return cls(
            measured,
            {p: why for p, why in absent.items() if p not in measured},
            partly_omitted=frozenset(p for p in measured if absent.get(p)),
        )

    @property
    def sizes(self) -> list[JobSize]:
        """The sizes, in ascending order."""
        return sorted({position.size for position in (*self.measured, *self.absent)})

    @property
    def conditions(self) -> list[str]:
        """The conditions, beginning with those of the definition."""
        found = {position.condition for position in (*self.measured, *self.absent)}
        return _in_order(found, list(CONDITIONS.values()))

    @property
    def algorithms(self) -> list[str]:
        """The rows of a condition, beginning with those of the definition."""
        found = {position.algorithm for position in (*self.measured, *self.absent)}
        return _in_order(found, list(ALGORITHM_ROWS.values()))

    def rivals(self, condition: str, size: JobSize) -> dict[str, RunGroup]:
        """Return the measured algorithms under one condition, the fastest first."""
        cells = sorted(self.measured.items(), key=lambda cell: -throughput(cell[1]))
        return {
            position.algorithm: group
            for position, group in cells
            if (position.condition, position.size) == (condition, size)
        }

    def leader(self, condition: str, size: JobSize) -> str:
        """Return the fastest algorithm, or ``""`` while a rival may be outstanding."""
        cells = {CellPosition(condition, x, size) for x in ALGORITHM_ROWS.values()}
        if not self.is_complete and cells - {*self.measured, *self.absent}:
            return ""
        return next(iter(self.rivals(condition, size)), "")

    @property
    def rank_throughput(self) -> float:
        """Samples per second of a rank that only computes gradients."""
        smallest = min(position.size for position in self.measured)
        return max(
            group.median(_gradient_throughput) or 0.0
            for position, group in self.measured.items()
            if position.size == smallest
        )


def throughput(group: RunGroup) -> float:
    """Return the median samples per second of a configuration; 0 without any."""
    return group.median(lambda run: run.times.samples_per_second) or 0.0


def is_tie(first: RunGroup, second: RunGroup) -> bool:
    """Return whether the faster `first` leads too little, or not in every repeat."""
    paired = first.compare_times(second, seconds_per_epoch)
    is_close = throughput(first) < MIN_LEAD * throughput(second)
    return is_close or paired is None or paired.ratio.high >= 1.0


def _gradient_throughput(run: RunMetrics) -> float | None:
    settings, times = run.trial.factors, run.times
    seconds: float = settings["compute.seconds"]
    if not seconds and times.gradients:
        seconds = times.seconds["compute"] / times.gradients
    return int(settings["problem.batch"]) / seconds if seconds else None


def _in_order(found: set[str], known: list[str]) -> list[str]:
    return [name for name in dict.fromkeys([*known, *sorted(found)]) if name in found]
