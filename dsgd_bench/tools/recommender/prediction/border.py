"""The nearest setting on a winner map at which the winner changes."""

from math import inf, log

from dsgd_bench.analysis.decision.winner_map import Coordinates, WinnerMap
from dsgd_bench.report.conditions import format_ranks
from dsgd_bench.report.tables.numbers import MISSING
from dsgd_bench.report.tables.winners import format_value, setting_label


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
    winner = grid.cells[position].winner
    sentence = f"With {settings}, the winner is {winner or MISSING}"
    changes = [
        (_log_distance(other[axis], position[axis]), axis, other)
        for axis in (0, 1)
        for other, cell in grid.cells.items()
        if other[1 - axis] == position[1 - axis] and cell.winner not in (winner, "")
    ]
    if not changes:
        return [
            f"{sentence}; changing either setting on this map gives the same winner."
        ]
    _, axis, nearest = min(changes)
    changed = _describe_setting(grid.keys[axis], nearest[axis])
    other_winner = grid.cells[nearest].winner
    return [f"{sentence}; it first changes at {changed}, where {other_winner} wins."]


def _describe_setting(key: str, setting_value: float) -> str:
    """Return a setting and its value as a phrase, such as "a latency of 1 ms"."""
    amount = format_value(key, setting_value)
    return (
        format_ranks(amount)
        if key == "ranks"
        else f"a {setting_label(key)} of {amount}"
    )


def _log_distance(first: float, second: float) -> float:
    """Return the absolute log ratio of two values; infinite unless both are > 0."""
    return abs(log(first / second)) if first > 0 and second > 0 else inf
