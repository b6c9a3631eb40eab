"""The table of times to target, by algorithm, condition and size."""

import textwrap
from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby
from math import inf
from statistics import median

from dsgd_bench.analysis.aggregation import censored_time_to_target
from dsgd_bench.analysis.comparison import REFERENCE, ConfigSummary
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.alignment import GAP
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer.grid import MISSED, REACHED, Column, describe_outcome
from dsgd_bench.report.tables.numbers import (
    MISSING,
    TIMES,
    choose_time_unit,
    format_number,
)
from dsgd_bench.report.tables.renderers import wrap_paragraph
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

FASTEST_MARK, DOUBT_MARK, BOUND_MARK = "*", "?", ">"

UNIT_NAMES = {"s": "seconds", "min": "minutes", "h": "hours"}

SPEEDUP_ROW = "speedup of best rival"
"""Start of the name of the last row in the answer's table."""

MAX_HEADING_LINES = 3

Rows = dict[str, list[ConfigSummary | None]]
"""The configuration in each column, by the name of its row."""


def list_rows(grid: Sequence[Column]) -> Rows:
    """Return the rows in an order that no result changes: all-reduce to the control."""

    def place(config: ConfigSummary) -> tuple[bool, bool, str, int, str]:
        trial, name = config.trial, config.name
        family = (trial.facts and trial.facts.form_of) or trial.algorithm
        if trial.is_all_reduce:
            family = ""
        return config.is_control, not trial.is_all_reduce, family, len(name), name

    configs = sorted((row for x in grid for row in x.verdict.rows), key=place)
    rows: Rows = {config.name: [None] * len(grid) for config in configs}
    for index, column in enumerate(grid):
        for config in column.verdict.rows:
            rows[config.name][index] = config
    return rows


def build_table(grid: Sequence[Column]) -> ReportTable:
    """Return the table of all rows, conditions and sizes."""
    return format_table(grid, list_rows(grid), [column.condition for column in grid])


def format_table(
    grid: Sequence[Column], rows: Rows, headings: Sequence[str]
) -> ReportTable:
    """Return the times; a column has a size as its name, and a heading as its unit."""
    shortest = min(median_seconds(x) for column in grid for x in column.verdict.rows)
    unit, unit_seconds = choose_time_unit(shortest if shortest < inf else 0.0)
    measures = dict.fromkeys(x.verdict.measure.removeprefix("time ") for x in grid)
    title = f"{UNIT_NAMES.get(unit, unit)} {' or '.join(measures)}"

    columns = [ReportColumn(f"{grid[0].unit}s", title, str, left=True)]
    for column, heading in zip(grid, headings, strict=True):
        columns.append(ReportColumn(str(column.size), heading, str))
    cells = []
    for name, configs in rows.items():
        times = [
            _format_cell(config, column, unit_seconds) if config else MISSING
            for config, column in zip(configs, grid, strict=True)
        ]
        cells.append((name, *times))
    return ReportTable(tuple(columns), tuple(cells))


def explain_marks(table: ReportTable, grid: Sequence[Column]) -> str:
    """Return the legend of the marks that the table uses."""
    cells = {cell for row in table.cells for cell in row[1:]}
    marks = []
    if any(FASTEST_MARK in cell for cell in cells):
        marks.append(f"{FASTEST_MARK} {_describe_leaders(grid)}")
    if any(DOUBT_MARK in cell for cell in cells):
        leaders = _describe_leaders([x for x in grid if x.verdict.doubts])
        marks.append(f"{DOUBT_MARK} {leaders}, but do not rely on this column")
    if any(cell.startswith(BOUND_MARK) for cell in cells):
        marks.append(f"{BOUND_MARK} budget ended")
    if any(cell.startswith("(") for cell in cells):
        marks.append("( ) not ranked")
    if MISSING in cells:
        marks.append(f"{MISSING} not run")
    return "; ".join(marks)


def _format_cell(config: ConfigSummary, column: Column, unit_seconds: float) -> str:
    outcome = describe_outcome(config)
    if outcome == MISSED and (bound := _find_lower_bound(config)) < inf:
        return f"{BOUND_MARK} {_format_time(bound / unit_seconds)}"
    if outcome != REACHED:
        return outcome
    time = _format_time(median_seconds(config) / unit_seconds)
    if config.unfinished_phase or config.is_unstable:
        return f"({time})"
    if not any(config is leader for leader in column.verdict.leaders):
        return time
    return time + (DOUBT_MARK if column.verdict.doubts else FASTEST_MARK)


def _format_time(value: float) -> str:
    return f"{value:.2f}" if 0.3 <= value < 1 else format_number(value)


def _find_lower_bound(config: ConfigSummary) -> float:
    """Return the median time, with a missed run counted up to its end."""
    times = filter(None, map(censored_time_to_target, config.compared.rows))
    return median([time.seconds for time in times] or [inf])


def render_text(table: ReportTable, width: int) -> list[str]:
    """Return the lines of the table, in as many blocks of columns as `width` needs."""
    table, indices = _wrap_speedup_row(table), range(1, len(table.columns))
    if len({column.name for column in table.columns[1:]}) == 1:
        short = [
            replace(x, unit=x.unit.replace(" times", TIMES)) for x in table.columns
        ]
        lines = _render_block(replace(table, columns=tuple(short)), indices, width, 2)
        if max(map(len, lines)) <= width:
            return ["", *lines]
    if not _fits(table, indices, width):
        table = _abbreviate(table)
    blocks: list[list[int]] = [[]]
    for group in _group_by_condition(table, indices):
        parts = [group] if _fits(table, group, width) else [[index] for index in group]
        for part in parts:
            if blocks[-1] and not _fits(table, blocks[-1] + part, width):
                blocks.append([])
            blocks[-1] += part
    lines = []
    for block in blocks:
        lines += ["", *_render_block(table, block, width)]
    return lines


def _wrap_speedup_row(table: ReportTable) -> ReportTable:
    """Return the table with the name of its speedups on two lines."""
    *rows, (name, *speedups) = table.cells
    if not name.startswith(SPEEDUP_ROW):
        return table
    first = (SPEEDUP_ROW, *[""] * len(speedups))
    second = (name.removeprefix(SPEEDUP_ROW).lstrip(), *speedups)
    return replace(table, cells=(*rows, first, second))


def _abbreviate(table: ReportTable) -> ReportTable:
    """Return the table with short headings, and all-reduce's variants indented."""
    columns = []
    for column in table.columns:
        heading = column.unit.replace(" times", TIMES).replace("one rank", "1 rank")
        columns.append(replace(column, unit=heading))
    cells, baseline = [], name_kind(REFERENCE)
    for name, *times in table.cells:
        cells.append((name, *(x.replace(f"{BOUND_MARK} ", BOUND_MARK) for x in times)))
    for index, (name, *times) in enumerate(cells[1:], 1):
        if cells[0][0] != baseline or baseline not in name:
            break
        variant = " ".join(
            name.replace(baseline, "").replace("without the", "w/o").split()
        )
        cells[index] = (f"  {variant}", *times)
    return ReportTable(tuple(columns), tuple(cells))


def _fits(table: ReportTable, indices: Sequence[int], width: int) -> bool:
    return max(map(len, _render_block(table, indices, width))) <= width


def _group_by_condition(table: ReportTable, indices: Sequence[int]) -> list[list[int]]:
    groups = groupby(indices, lambda index: table.columns[index].unit)
    return [list(members) for _, members in groups]


def _render_block(
    table: ReportTable,
    indices: Sequence[int],
    width: int,
    heading_lines: int = MAX_HEADING_LINES,
) -> list[str]:
    """Return some columns beside the names, of which a long one gets its own line."""
    sizes = [column.name for column in table.columns]
    rows = [sizes] if len(set(sizes[1:])) > 1 else []
    rows += [[printable(cell) for cell in row] for row in table.cells]
    long_names = {}
    for number, row in enumerate(rows):
        if len(row[0]) > width // 2:
            long_names[number], row[0] = row[0], ""

    panels = []
    for group in [[0], *_group_by_condition(table, indices)]:
        heading = printable(table.columns[group[0]].unit)
        panels.append(_render_panel(heading, rows, group, width // 3, heading_lines))
    height = max(map(len, panels))
    padded = [[" " * len(x[-1])] * (height - len(x)) + x for x in panels]

    lines = []
    for number, parts in enumerate(zip(*padded, strict=True), len(rows) - height):
        if number in long_names:
            lines += wrap_paragraph(long_names[number], width).split("\n")
        lines.append("".join(parts).rstrip())
    return lines


def _render_panel(
    heading: str,
    rows: Sequence[Sequence[str]],
    indices: Sequence[int],
    max_width: int,
    heading_lines: int,
) -> list[str]:
    """Return a condition's columns below their heading, in lines of one length."""
    widths = {index: max(len(row[index]) for row in rows) for index in indices}
    body = [" ".join(row[i].ljust(widths[i]) for i in indices) for row in rows]
    longest_word = max(map(len, heading.split()), default=1)
    span = max(len(body[0]), min(longest_word, max_width))
    while len(textwrap.wrap(heading, span)) > heading_lines and span < max_width:
        span += 1
    headings = textwrap.wrap(heading, span)
    # The marks leave most cells a second space before the next condition.
    span = max(len(body[0]) + 1, max(map(len, headings), default=0) + len(GAP))
    return [line.ljust(span) for line in (*headings, *body)]


def _describe_leaders(grid: Sequence[Column]) -> str:
    meanings = ["fastest"]
    if any(column.verdict.tied for column in grid):
        meanings.append("tied")
    if any(column.verdict.close for column in grid):
        meanings.append("too close to decide")
    return join_names(meanings, "or")
