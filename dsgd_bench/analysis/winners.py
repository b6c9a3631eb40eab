"""Ranking of algorithms, and maps of the fastest algorithm over two settings.

A *winner map* shows the fastest algorithm for each pair of values. It exists for
studies that vary exactly two numeric machine or workload settings, apart from the
algorithm and its optimizer.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf, log
from typing import NamedTuple, TypeGuard

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.aggregation import censored_time_to_target
from dsgd_bench.analysis.comparison import ConfigSummary, share_seeds
from dsgd_bench.analysis.metrics.run_record import RunMetrics, per_epoch
from dsgd_bench.analysis.stats.paired import LOG_RATIO_DIGITS
from dsgd_bench.analysis.unlike_jobs import find_slower_jobs

TUNED_PREFIXES = ("algorithm.", "optimizer.", labels.GROUP_KEY, labels.RECOVERY_KEY)
"""Prefixes of the settings whose best values are selected for each cell."""

CONDITION_PREFIXES = ("ranks", "compute.", "network.", "problem.", "slowdown.")
"""Prefixes of the settings that describe the machine and the workload."""

FAILED_STATUSES = ("crashed", "diverged", "unreadable")

Coordinates = tuple[float, float]
"""A value of each of the two settings."""


def median_seconds(summary: ConfigSummary) -> float:
    """Return the median time to target, or per epoch where the study has no target.

    It is taken over the seeds that the condition's rows share. Runs that missed the
    target count as infinite. The result is also infinite if any run failed in a way
    that leaves its time unknown. A race has its own rule; see `RunGroup`.
    """
    group = summary.compared
    if group.first.trial.target:
        time, unknown = group.time_to_target, ("crashed", "unreadable")
        failed = any(summary.group.statuses[status] for status in unknown)
    else:
        time = group.time_per_epoch
        failed = any(summary.group.statuses[status] for status in FAILED_STATUSES)
    return inf if time is None or failed else time.value


def median_of_all_runs(summary: ConfigSummary) -> float:
    """Return `median_seconds` over all of a configuration's own seeds."""
    return median_seconds(replace(summary, shared=None))


def median_of_pair(first: ConfigSummary, other: ConfigSummary) -> tuple[float, float]:
    """Return `median_seconds` of two rows over all the seeds that these two share."""
    own, others = share_seeds([first, other])
    return median_seconds(own), median_seconds(others)


def speedup_bound(winner: ConfigSummary, other: ConfigSummary) -> float | None:
    """Return a lower bound of the speedup over an algorithm that missed the target.

    It is None if that algorithm diverged, or ended before the winner's time.
    """
    times = map(censored_time_to_target, other.compared.runs)
    end = min((time.seconds for time in times if time and not time.done), default=inf)
    seconds = median_seconds(winner)
    return end / seconds if 0.0 < seconds < end < inf else None


def sort_by_time(summaries: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Sort configurations by `median_seconds`, with missed targets last."""
    return sorted(summaries, key=median_seconds)


def median_epochs(config: ConfigSummary) -> float:
    """Return the epochs that a row's runs process in its median time to target."""
    pace = config.compared.median(
        lambda run: run.target.seconds and (run.target.epochs or 0) / run.target.seconds
    )
    return median_seconds(config) * (pace or 0.0)


def list_contenders(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Return the configurations that can win."""
    return [config for config in configs if config.can_win]


def keep_best_forms(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Return the first configuration of each name, preferring those that can win."""
    best: dict[str, ConfigSummary] = {}
    for config in (*list_contenders(configs), *configs):
        best.setdefault(config.name, config)
    return [config for config in configs if best[config.name] is config]


def read_final_loss(config: ConfigSummary) -> float:
    """Return the median final loss; infinite if it is unknown."""
    loss = config.compared.median(lambda run: run.quality.loss)
    return loss if loss is not None and loss < inf else inf


def leads_every_repeat(first: ConfigSummary, other: ConfigSummary) -> bool:
    """Return whether `first` led in every repeat by more than the resolution.

    Runs with the same repeat share their data, initial model, gradient times and
    slowdowns, so times are compared within each repeat.
    """
    others = {(run.trial.repeat, run.trial.seed): run for run in other.group.runs}
    return all(
        _leads(run, others.get((run.trial.repeat, run.trial.seed)))
        for run in first.group.runs
    )


def _leads(run: RunMetrics, other: RunMetrics | None) -> bool:
    if other is None:
        return run_seconds(run) < inf
    resolution = max(run.target.resolution or 0.0, other.target.resolution or 0.0)
    lead = run_seconds(other) - run_seconds(run)
    return round(lead - resolution, LOG_RATIO_DIGITS) > 0.0


def run_seconds(run: RunMetrics) -> float:
    """Return the time of one run, as `median_seconds` does for a configuration."""
    time = run.target.seconds if run.trial.target else per_epoch(run)
    return inf if time is None else time


@dataclass(frozen=True)
class WinnerCell:
    """Results under one pair of conditions; `summaries` is sorted fastest first."""

    summaries: tuple[ConfigSummary, ...]

    @property
    def winner(self) -> str:
        """The fastest algorithm; empty if none reached the target."""
        first = self.summaries[0]
        return first.algorithm if median_seconds(first) < inf else ""

    @property
    def is_reference(self) -> bool:
        """Whether the reference is the fastest algorithm."""
        return self.summaries[0].is_reference

    @property
    def speedup(self) -> float | None:
        """Speedup of the winner over the reference; None if unknown."""
        reference_times = [
            median_seconds(summary)
            for summary in self.summaries
            if summary.is_reference
        ]
        is_known = (
            reference_times
            and 0 < median_seconds(self.summaries[0]) <= reference_times[0] < inf
        )
        return (
            reference_times[0] / median_seconds(self.summaries[0]) if is_known else None
        )


class WinnerChange(NamedTuple):
    """A change of winner: the changed setting, its new value, and the new winner."""

    key: str
    value: float
    winner: str


@dataclass(frozen=True)
class WinnerMap:
    """The fastest algorithm for each pair of values of two settings.

    Attributes
    ----------
    keys : (str, str)
        Names of the two settings; the first is the horizontal axis.
    cells : mapping
        The results for each pair of values.
    """

    keys: tuple[str, str]
    cells: Mapping[Coordinates, WinnerCell]

    def values(self, axis: int) -> list[float]:
        """Return all values of one of the settings, ascending."""
        return sorted({position[axis] for position in self.cells})

    def nearest_change(self, position: Coordinates) -> WinnerChange | None:
        """Return the smallest change of one setting that changes the winner.

        The size of a change is the ratio of the values. Return None if there is none.
        """
        winner = self.cells[position].winner
        changes = [
            (_log_distance(other[axis], position[axis]), axis, other)
            for axis in (0, 1)
            for other, cell in self.cells.items()
            if other[1 - axis] == position[1 - axis] and cell.winner not in (winner, "")
        ]
        if not changes:
            return None
        _, axis, other = min(changes)
        return WinnerChange(self.keys[axis], other[axis], self.cells[other].winner)


def winner_map(summaries: Sequence[ConfigSummary]) -> WinnerMap | None:
    """Return the map of a study's winners; None if it does not vary two conditions."""
    summaries = [summary for summary in summaries if summary.can_win]
    factors = [summary.group.first.trial.factors for summary in summaries]
    keys = labels.varying_keys(factors, exclude=TUNED_PREFIXES)
    if len(keys) != 2 or not all(key.startswith(CONDITION_PREFIXES) for key in keys):
        return None
    by_position: dict[Coordinates, list[ConfigSummary]] = {}
    for summary, settings in zip(summaries, factors, strict=True):
        x, y = (settings.get(key) for key in keys)
        if not (_is_number(x) and _is_number(y)):
            return None
        by_position.setdefault((x, y), []).append(summary)
    if len({summary.algorithm for summary in summaries}) < 2:
        return None
    cells = {
        position: WinnerCell(tuple(sort_by_time(competitors)))
        for position, competitors in by_position.items()
        if not find_slower_jobs(run for x in competitors for run in x.group.runs)
    }
    return WinnerMap((keys[0], keys[1]), cells) if cells else None


def _log_distance(first: float, second: float) -> float:
    """Return the absolute log ratio of two values; infinite unless both are > 0."""
    return abs(log(first / second)) if first > 0 and second > 0 else inf


def _is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool)
