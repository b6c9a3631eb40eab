"""The evidence on whether the first row of a table is a header or a sample."""

import math
import re
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise

from dsgd_bench.io.user_numbers import is_error_value, is_missing, is_number, to_float

MAX_CHANCE = 0.01
"""A row of words is a header if a sample is less likely to have values so new."""

Cells = Sequence[str]


def is_header(cells: Cells, below: Sequence[Cells], text: str) -> bool | None:
    """Return whether `cells` name the columns of the rows `below`; None if unclear.

    `text` is the beginning of the table, in which a rare class may occur again.
    """
    columns = _columns(cells, below)
    if not any(map(is_number, cells)):
        is_new = cells not in below and _are_new_words(cells, columns)
        indexed = not cells[0] and columns[0][:3] in (["0", "1", "2"], ["1", "2", "3"])
        certain = is_new or indexed or not below or _names_numbers(cells, below)
        return True if certain else None
    pairs = list(zip(cells, columns, strict=True))
    numbers = [(cell, column) for cell, column in pairs if is_number(cell)]
    new = [cell for cell, column in pairs if _is_new_category(cell, column)]
    if _names_numbers(cells, below):  # or a sample with a typing error
        recurs = any(_is_word(cell) and cell in column for cell, column in pairs)
        return True if _are_ordered(numbers) and not recurs else None
    if _are_numbered(numbers):
        return _is_numbered_header(numbers, has_name=bool(new) or not cells[0])
    if new and _are_ordered(numbers) and all(_is_outside(*pair) for pair in numbers):
        return True if len(numbers) > 1 else None
    return None if any(_occurs_once(cell, text) for cell in new) else False


def _names_numbers(cells: Cells, below: Sequence[Cells]) -> bool:
    """Return whether a row has a word above a column of numbers."""
    return any(
        _is_word(cell) and _holds_numbers(column)
        for cell, column in zip(cells, _columns(cells, below), strict=True)
    )


def _columns(cells: Cells, below: Sequence[Cells]) -> list[list[str]]:
    """Return the values below each cell, without copies of the row and row names."""
    shift = int(all(len(row) == len(cells) + 1 and row[-1] for row in below))
    rows = [row[shift:] for row in below if row != cells] or below
    return [
        [row[k] for row in rows if k < len(row) and not is_missing(row[k])]
        for k in range(len(cells))
    ]


def _is_word(cell: str) -> bool:
    return not (is_number(cell) or is_missing(cell) or is_error_value(cell))


def _holds_numbers(column: Cells) -> bool:
    """Return whether a column has numbers, apart from a few notes or faulty cells."""
    return 10 * sum(map(is_number, column)) >= 9 * len(column) > 0


def _is_new_category(cell: str, column: Cells) -> bool:
    return (
        _is_word(cell)
        and 0 < 2 * len(set(column)) <= len(column)
        and (cell not in column)
    )


def _occurs_once(cell: str, text: str) -> bool:
    matches = re.finditer(rf"{re.escape(cell)}(?<!\w{re.escape(cell)})(?!\w)", text)
    return next(matches, None) is None or next(matches, None) is None


def _are_new_words(cells: Cells, columns: Sequence[Cells]) -> bool:
    """Return whether a sample would hardly have so many values that never recur."""
    pairs = zip(cells, columns, strict=True)
    new = [
        Counter(column)
        for cell, column in pairs
        if _is_word(cell) and cell not in column
    ]
    # The Good-Turing estimate of the probability of a value that has not been seen.
    chance = math.prod(
        ([*counts.values()].count(1) + 1) / (counts.total() + 1) for counts in new
    )
    return 2 * len(new) > sum(map(bool, cells)) and chance < MAX_CHANCE


def _are_ordered(numbers: Sequence[tuple[str, Cells]]) -> bool:
    """Return whether numbers rise or fall strictly, as years and wavelengths do."""
    steps = [b - a for a, b in pairwise(to_float(cell) for cell, _ in numbers)]
    return all(step > 0 for step in steps) or all(step < 0 for step in steps)


def _are_numbered(numbers: Sequence[tuple[str, Cells]]) -> bool:
    """Return whether there are several integers that rise in equal steps."""
    if not all(cell.isdecimal() for cell, _ in numbers):
        return False
    steps = {b - a for a, b in pairwise(to_float(cell) for cell, _ in numbers)}
    return len(steps) == 1 and min(steps) > 0


def _is_numbered_header(
    numbers: Sequence[tuple[str, Cells]], *, has_name: bool
) -> bool | None:
    """Judge a row such as ``0,1,2``, which pandas writes for unnamed columns."""
    foreign = any(
        column and not any(cell.lstrip("-").isdecimal() for cell in column)
        for _, column in numbers
    )
    outside = all(_is_outside(*pair) for pair in numbers)
    counted = [cell for cell, _ in numbers] == [*map(str, range(len(numbers)))]
    several = len(numbers) > 2
    if has_name:
        return True if several or foreign or (outside and not counted) else None
    if counted and several:
        fractions = any(not c.lstrip("-").isdecimal() for _, cs in numbers for c in cs)
        return True if fractions else None
    if counted:
        return False if "1" in numbers[1][1] else None
    return None if several and (foreign or outside) else False


def _is_outside(cell: str, column: Cells) -> bool:
    """Return whether a number is farther from a column's range than that is wide."""
    values = [to_float(each) for each in column if is_number(each)]
    if not values:
        return True
    low, high = min(values), max(values)
    return not 2 * low - high <= to_float(cell) <= 2 * high - low
