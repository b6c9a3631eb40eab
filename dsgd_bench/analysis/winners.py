"""Ranking of algorithms, and maps of the fastest algorithm over two settings.

A *winner map* shows the fastest algorithm for each pair of values. It exists for
studies that vary exactly two numeric machine or workload settings, apart from the
algorithm and its optimizer.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf, log
from typing import NamedTuple, TypeGuard

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.metrics.run_record import Row, per_epoch
from dsgd_bench.analysis.stats.paired import DIGITS

CHOICES = ("algorithm.", "optimizer.")
"""Prefixes of the settings whose best values are selected for each cell."""

CONDITIONS = ("ranks", "compute.", "network.", "problem.", "slowdown.")
"""Prefixes of the settings that describe the machine and the workload."""

FAILED = ("crashed", "diverged", "unreadable")

Place = tuple[float, float]
"""A value of each of the two settings."""


def seconds(line: Line) -> float:
    """Return the median time to target, or per epoch where the study has no target.

    Runs that missed the target count as infinite. The result is also infinite if any
    run failed in a way that leaves its time unknown.
    """
    group = line.group
    if group.first.trial.target:
        time, unknown = group.time_to_target, ("crashed", "unreadable")
        failed = any(group.statuses[status] for status in unknown)
    else:
        time = group.time_per_epoch
        failed = any(group.statuses[status] for status in FAILED)
    return inf if time is None or failed else time.value


def ranked(lines: Sequence[Line]) -> list[Line]:
    """Return lines by their `seconds`; those that missed the target come last."""
    return sorted(lines, key=seconds)


def surely(first: Line, other: Line) -> bool:
    """Return whether `first` led in every repeat by more than the resolution.

    Runs with the same repeat share their data, initial model, gradient times and
    slowdowns, so times are compared within each repeat.
    """
    others = {row.trial.repeat: row for row in other.group.rows}
    return all(_leads(row, others.get(row.trial.repeat)) for row in first.group.rows)


def _leads(row: Row, other: Row | None) -> bool:
    if other is None:
        return run_seconds(row) < inf
    resolution = max(row.target.gap or 0.0, other.target.gap or 0.0)
    lead = run_seconds(other) - run_seconds(row)
    return round(lead - resolution, DIGITS) > 0.0


def run_seconds(row: Row) -> float:
    """Return the time of one run, as `seconds` does for a configuration."""
    found = row.target.seconds if row.trial.target else per_epoch(row)
    return inf if found is None else found


@dataclass(frozen=True)
class Cell:
    """Results under one pair of conditions; `lines` is sorted fastest first."""

    lines: tuple[Line, ...]

    @property
    def winner(self) -> str:
        """The fastest algorithm; empty if none reached the target."""
        first = self.lines[0]
        return first.algorithm if seconds(first) < inf else ""

    @property
    def gain(self) -> float | None:
        """Speedup of the winner over the reference; None if unknown."""
        taken = [seconds(line) for line in self.lines if line.is_reference]
        known = taken and 0 < seconds(self.lines[0]) <= taken[0] < inf
        return taken[0] / seconds(self.lines[0]) if known else None


class Border(NamedTuple):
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
    cells: Mapping[Place, Cell]

    def values(self, axis: int) -> list[float]:
        """Return all values of one of the settings, ascending."""
        return sorted({place[axis] for place in self.cells})

    def border(self, place: Place) -> Border | None:
        """Return the smallest change of one setting that changes the winner.

        The size of a change is the ratio of the values. Return None if there is none.
        """
        here = self.cells[place].winner
        found = [
            (_apart(other[axis], place[axis]), axis, other)
            for axis in (0, 1)
            for other, cell in self.cells.items()
            if other[1 - axis] == place[1 - axis] and cell.winner not in (here, "")
        ]
        if not found:
            return None
        _, axis, other = min(found)
        return Border(self.keys[axis], other[axis], self.cells[other].winner)


def winner_map(lines: Sequence[Line]) -> WinnerMap | None:
    """Return the map of a study's winners; None if it does not vary two conditions."""
    lines = [line for line in lines if not line.is_control]
    factors = [line.group.first.trial.factors for line in lines]
    keys = labels.differing(factors, but=CHOICES)
    if len(keys) != 2 or not all(key.startswith(CONDITIONS) for key in keys):
        return None
    found: dict[Place, list[Line]] = {}
    for line, settings in zip(lines, factors, strict=True):
        across, down = (settings.get(key) for key in keys)
        if not (_is_number(across) and _is_number(down)):
            return None
        found.setdefault((across, down), []).append(line)
    if len({line.algorithm for line in lines}) < 2:
        return None
    cells = {place: Cell(tuple(ranked(same))) for place, same in found.items()}
    return WinnerMap((keys[0], keys[1]), cells)


def _apart(one: float, other: float) -> float:
    """Return the absolute log ratio of two values; infinite unless both are > 0."""
    return abs(log(one / other)) if one > 0 and other > 0 else inf


def _is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool)
