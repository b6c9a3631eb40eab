"""Winner map table: the fastest algorithm on a grid of two swept settings."""

from functools import partial

from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.analysis.winners import Coordinates, WinnerCell, WinnerMap, winner_map
from dsgd_bench.compat.renamed_settings import current_key
from dsgd_bench.report.export.records import FieldHeading, Record
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables.numbers import MISSING, TIMES, format_number, format_si
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

TITLE = "map of winners"

SETTING_LABELS = {
    "ranks": ("ranks", ""),
    "compute.seconds": ("gradient time", "s"),
    "network.inter_node.latency": ("latency", "s"),
    "network.inter_node.bandwidth": ("bandwidth", "bit/s"),
    "network.wire_bytes": ("model size", "B"),
    "slowdown.factor": ("slowdown", TIMES),
}
"""Display name and unit of common settings; others are shown by their study key."""


def setting_label(key: str) -> str:
    """Return the display name of a setting."""
    return (
        SETTING_LABELS[current_key(key)][0]
        if current_key(key) in SETTING_LABELS
        else key
    )


def format_value(key: str, amount: float) -> str:
    """Format the value of a setting with its unit."""
    unit = (
        SETTING_LABELS[current_key(key)][1]
        if current_key(key) in SETTING_LABELS
        else ""
    )
    return format_si(amount, unit) if unit else f"{amount:.6g}"


def format_gain(cell: WinnerCell) -> str:
    """Return the speedup as "2.1 x"; empty if the reference wins or has no time."""
    speedup = None if cell.is_reference else cell.speedup
    return "" if speedup is None else f"{format_number(speedup)} {TIMES}"


def build_table(grid: WinnerMap) -> ReportTable:
    """Return the table of winners, with the rows in descending order of value."""
    x_key, y_key = grid.keys
    columns = [
        ReportColumn(setting_label(y_key), "", partial(format_value, y_key), left=True)
    ]
    columns += [
        ReportColumn(
            f"{setting_label(x_key)} {format_value(x_key, x)}",
            "",
            partial(_cell, grid, x),
        )
        for x in grid.values(0)
    ]
    rows = sorted(grid.values(1), reverse=True)
    return ReportTable(
        tuple(columns), tuple(tuple(c.cell(r) for c in columns) for r in rows)
    )


def _cell(grid: WinnerMap, x: float, y: float) -> str:
    cell = grid.cells.get((x, y))
    return " ".join((cell.winner or MISSING, format_gain(cell))).strip() if cell else ""


def notes(grid: WinnerMap) -> list[str]:
    """Return the explanatory note printed below the table."""
    target = next(iter(grid.cells.values())).summaries[0].group.first.trial.target
    goal = "to the target" if target else "per epoch"
    return [f"The fastest algorithm {goal}, and its speedup vs. {REFERENCE}."]


def study_winner_map(study: StudyReport) -> WinnerMap | None:
    """Return a study's winner map, or None if it does not sweep two settings."""
    return winner_map(study.configs)


def _describe_setting(key: str, setting_value: float) -> str:
    """Return a setting and its value as a phrase, such as "a latency of 1 ms"."""
    amount = format_value(key, setting_value)
    return (
        f"{amount} ranks" if key == "ranks" else f"a {setting_label(key)} of {amount}"
    )


def describe_border(grid: WinnerMap, position: Coordinates) -> list[str]:
    """Describe the winner at `position` and the nearest setting with another winner.

    Return an empty list if `position` is not on the map.
    """
    if position not in grid.cells:
        return []
    coordinates = zip(grid.keys, position, strict=True)
    settings = " and ".join(
        _describe_setting(key, amount) for key, amount in coordinates
    )
    sentence = (
        f"With {settings}, the winner is {grid.cells[position].winner or MISSING}"
    )
    nearest = grid.nearest_change(position)
    if nearest is None:
        return [
            f"{sentence}; changing either setting on this map gives the same winner."
        ]
    changed = _describe_setting(nearest.key, nearest.value)
    return [f"{sentence}; it first changes at {changed}, where {nearest.winner} wins."]


def records(grid: WinnerMap) -> list[Record]:
    """Return each cell's winner and its speedup over the reference algorithm."""
    x_key, y_key = grid.keys
    return [
        {
            FieldHeading(x_key): x,
            FieldHeading(y_key): y,
            FieldHeading("winner"): cell.winner,
            FieldHeading("gain", "1"): cell.speedup,
        }
        for (x, y), cell in grid.cells.items()
    ]
