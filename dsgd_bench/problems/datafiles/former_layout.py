"""Comparison of a CSV file's layout with the one that release a1bab741 assumed.

It has no influence on the reading. It only keeps the results of files that are now
read differently apart from earlier ones; see `settings.Reading.revision`.
"""

from dsgd_bench.io.table_layout import (
    SAMPLE_CHARACTERS,
    SEPARATORS,
    Row,
    TableLayout,
    common_width,
    filled_cells,
    regular_rows,
    sample_rows,
)
from dsgd_bench.io.user_numbers import is_error_value, is_grouped, is_missing, is_number


def differs(layout: TableLayout, head: str) -> bool:
    """Return whether the release may have had another separator or first sample."""
    best, separator, rows = 0.0, "", list[Row]()
    for each in SEPARATORS:
        split = sample_rows(head, each)
        share = len(regular_rows(split)) / len(split) if split else 0.0
        if share > 2 * best and not (each == " " and best):
            best, separator, rows = share, each, split
    if separator != layout.separator:
        return True
    for needed in (max(2, common_width(rows) - 1), 2):
        start = next(
            (k for k, row in enumerate(rows) if filled_cells(row) >= needed), 0
        )
        if _was_header(rows[start].cells, rows[start + 1 :], head):
            return rows[start].number != layout.header_row
    return rows[start].number != layout.sample[0].number


def _was_header(cells: list[str], below: list[Row], head: str) -> bool:
    def was_number(cell: str) -> bool:
        grouped = cell.startswith(("-", "+")) and all(is_grouped(cell, m) for m in ".,")
        return is_number(cell) and not grouped and "\N{MINUS SIGN}" not in cell

    numbers = [*filter(was_number, cells)]
    if not numbers or (numbers[2:] and numbers == [*map(str, range(len(numbers)))]):
        return True
    for k, cell in enumerate(cells):
        column = [row.cells[k] for row in below if k < len(row.cells)]
        if cell in numbers or is_missing(cell) or is_error_value(cell) or not column:
            continue
        unique = len(head) < SAMPLE_CHARACTERS and head.count(cell) == 1
        if all(map(was_number, column)) or (
            unique and 2 * len({*column}) <= len(column)
        ):
            return True
    return False
