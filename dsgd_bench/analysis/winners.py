"""Which algorithm is first, how surely, and under which conditions.

A study that varies two numbers of its machine or its job, and besides only algorithms,
has a *map of winners*: the first algorithm for every pair of values.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf, log
from typing import NamedTuple, TypeGuard

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.pairs import DIGITS
from dsgd_bench.analysis.rows import Row, per_epoch

CHOICES = ("algorithm.", "optimizer.")
"""Begin the names of settings that are chosen: for each cell the best is taken."""

CONDITIONS = ("ranks", "compute.", "network.", "problem.", "slowdown.")
"""Begin the names of settings that describe the machine and the job."""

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

    Repeats share seeds: data, start, gradient times and slowdowns are those of the
    others, so times are compared within each.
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
    """Return what one run took, as `seconds` does for a point."""
    found = row.target.seconds if row.trial.target else per_epoch(row)
    return inf if found is None else found


@dataclass(frozen=True)
class Cell:
    """What the algorithms took under the same conditions: `lines`, the first first."""

    lines: tuple[Line, ...]

    @property
    def winner(self) -> str:
        """The first algorithm; empty if none reached the target."""
        first = self.lines[0]
        return first.algorithm if seconds(first) < inf else ""

    @property
    def gain(self) -> float | None:
        """How many times sooner than the reference it is; None if that is unknown."""
        taken = [seconds(line) for line in self.lines if line.is_reference]
        known = taken and 0 < seconds(self.lines[0]) <= taken[0] < inf
        return taken[0] / seconds(self.lines[0]) if known else None


class Border(NamedTuple):
    """Where another algorithm is first: the changed setting, its value, the winner."""

    key: str
    value: float
    winner: str


@dataclass(frozen=True)
class WinnerMap:
    """The first algorithm under every pair of conditions.

    Attributes
    ----------
    keys : (str, str)
        The two settings, the first one drawn to the right.
    cells : mapping
        From their values to what was found there.
    """

    keys: tuple[str, str]
    cells: Mapping[Place, Cell]

    def values(self, axis: int) -> list[float]:
        """Return all values of one of the settings, ascending."""
        return sorted({place[axis] for place in self.cells})

    def border(self, place: Place) -> Border | None:
        """Return the nearest change of one setting by which another one is first.

        Near is what takes the smallest factor; None if no change does it.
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
    """Return how far two values are from each other, as the log of their ratio."""
    return abs(log(one / other)) if one > 0 and other > 0 else inf


def _is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool)
