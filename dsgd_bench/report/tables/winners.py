"""Winner map table: the fastest algorithm on a grid of two swept settings."""

from functools import partial

from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.analysis.winners import Coordinates, WinnerCell, WinnerMap, winner_map
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables.numbers import NONE, TIMES, number, scaled
from dsgd_bench.report.tables.results import Column, Table

TITLE = "map of winners"

NAMES = {
    "ranks": ("ranks", ""),
    "compute.seconds": ("gradient time", "s"),
    "network.far.latency": ("latency", "s"),
    "network.far.rate": ("bandwidth", "bit/s"),
    "network.wire_bytes": ("model size", "B"),
    "slowdown.factor": ("slowdown", TIMES),
}
"""Display name and unit of common settings; others are shown by their study key."""


def name(key: str) -> str:
    """Return the display name of a setting."""
    return NAMES[key][0] if key in NAMES else key


def value(key: str, found: float) -> str:
    """Format the value of a setting with its unit."""
    unit = NAMES[key][1] if key in NAMES else ""
    return scaled(found, unit) if unit else f"{found:.6g}"


def gain(cell: WinnerCell) -> str:
    """Return the speedup as "2.1 x"; empty if the reference wins or has no time."""
    found = None if cell.lines[0].is_reference else cell.speedup
    return "" if found is None else f"{number(found)} {TIMES}"


def table(found: WinnerMap) -> Table:
    """Return the table of winners, with the rows in descending order of value."""
    across, down = found.keys
    columns = [Column(name(down), "", partial(value, down), left=True)]
    columns += [
        Column(f"{name(across)} {value(across, each)}", "", partial(_cell, found, each))
        for each in found.values(0)
    ]
    rows = sorted(found.values(1), reverse=True)
    return Table(tuple(columns), tuple(tuple(c.cell(r) for c in columns) for r in rows))


def _cell(found: WinnerMap, across: float, down: float) -> str:
    cell = found.cells.get((across, down))
    return " ".join((cell.winner or NONE, gain(cell))).strip() if cell else ""


def notes(found: WinnerMap) -> list[str]:
    """Return the explanatory note printed below the table."""
    target = next(iter(found.cells.values())).lines[0].group.first.trial.target
    goal = "to the target" if target else "per epoch"
    return [f"The fastest algorithm {goal}, and its speedup vs. {REFERENCE}."]


def of(study: Study) -> WinnerMap | None:
    """Return a study's winner map, or None if it does not sweep two settings."""
    return winner_map(study.lines)


def _setting(key: str, found: float) -> str:
    """Return a setting and its value as a phrase, such as "a latency of 1 ms"."""
    amount = value(key, found)
    return f"{amount} ranks" if key == "ranks" else f"a {name(key)} of {amount}"


def border(found: WinnerMap, place: Coordinates) -> list[str]:
    """Describe the winner at `place` and the nearest setting with a different winner.

    Return an empty list if `place` is not on the map.
    """
    if place not in found.cells:
        return []
    here = zip(found.keys, place, strict=True)
    at = " and ".join(_setting(key, each) for key, each in here)
    said = f"With {at}, the winner is {found.cells[place].winner or NONE}"
    near = found.nearest_change(place)
    if near is None:
        return [f"{said}; changing either setting on this map gives the same winner."]
    changed = _setting(near.key, near.value)
    return [f"{said}; it first changes at {changed}, where {near.winner} wins."]
