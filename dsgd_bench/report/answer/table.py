"""The table of times to target, by algorithm, condition and size."""

import textwrap
from collections.abc import Sequence
from itertools import groupby
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.alignment import GAP
from dsgd_bench.io.escape import printable
from dsgd_bench.report.answer.grid import Standing, is_all_reduce
from dsgd_bench.report.answer.verdict import SEARCH_PRECISION
from dsgd_bench.report.tables.numbers import MISSING, choose_time_unit, format_number
from dsgd_bench.report.tables.renderers import wrap_paragraph
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

FASTEST_MARK = "*"

MISSED, DIVERGED, FAILED = "missed", "diverged", "failed"

UNIT_NAMES = {"s": "seconds", "min": "minutes", "h": "hours"}

MAX_HEADING_LINES = 3


def build_table(standings: Sequence[Standing], headline: Standing) -> ReportTable:
    """Return a row per algorithm; a column has a size as name, and a condition as unit.

    All-reduce is first and the control last. The others are ranked as in `headline`.
    """
    configs = [
        x for standing in (headline, *standings) for x in standing.verdict.configs
    ]
    configs.sort(key=lambda x: (x.is_control, not is_all_reduce(x), not x.is_reference))
    shortest = min(map(median_seconds, configs))
    unit, unit_seconds = choose_time_unit(shortest if shortest < inf else 0.0)
    title = f"{UNIT_NAMES.get(unit, unit)} to target"

    columns = [ReportColumn(f"{headline.unit}s", title, str, left=True)]
    rows = {config.algorithm: [MISSING] * len(standings) for config in configs}
    for index, standing in enumerate(standings):
        columns.append(ReportColumn(str(standing.size), standing.condition, str))
        for config in standing.verdict.configs:
            rows[config.algorithm][index] = _format_cell(config, standing, unit_seconds)
    cells = tuple((name, *times) for name, times in rows.items())
    return ReportTable(tuple(columns), cells)


def describe_miss(config: ConfigSummary) -> str:
    """Return why a configuration has no time to target; empty if it has one."""
    statuses = config.group.statuses
    if median_seconds(config) < inf:
        return ""
    if statuses["crashed"] or statuses["unreadable"]:
        return FAILED
    return DIVERGED if statuses["diverged"] else MISSED


def explain_marks(table: ReportTable, standings: Sequence[Standing]) -> str:
    """Return the legend of the marks that the table uses."""
    cells = {cell for row in table.cells for cell in row[1:]}
    marks = []
    if any(cell.endswith(FASTEST_MARK) for cell in cells):
        is_tuned = any(standing.verdict.tuned for standing in standings)
        tie = SEARCH_PRECISION if is_tuned else "tied with the fastest"
        marks.append(f"{FASTEST_MARK} fastest, or {tie}")
    if any(cell.startswith("(") for cell in cells):
        marks.append("( ) not ranked")
    if MISSING in cells:
        marks.append(f"{MISSING} not run")
    configs = [config for standing in standings for config in standing.verdict.configs]
    if any(x.group.at_first_crossing().times != x.group.times for x in configs):
        marks.append("a time counts once the model stays at the target")
    return "; ".join(marks)


def _format_cell(config: ConfigSummary, standing: Standing, unit_seconds: float) -> str:
    if miss := describe_miss(config):
        return miss
    time = format_number(median_seconds(config) / unit_seconds)
    if config.unfinished_phase:
        return f"({time})"
    best = [format_number(median_seconds(x) / unit_seconds) for x in standing.leaders]
    leads = time in best and config.can_win
    return time + FASTEST_MARK if leads else time


def render_text(table: ReportTable, width: int) -> list[str]:
    """Return the lines of the table, in as many blocks of columns as `width` needs."""
    blocks: list[list[int]] = [[]]
    for group in _group_by_condition(table, range(1, len(table.columns))):
        parts = [group] if _fits(table, group, width) else [[index] for index in group]
        for part in parts:
            if blocks[-1] and not _fits(table, blocks[-1] + part, width):
                blocks.append([])
            blocks[-1] += part
    lines = []
    for block in blocks:
        lines += ["", *_render_block(table, block, width)]
    return lines


def _fits(table: ReportTable, indices: Sequence[int], width: int) -> bool:
    return max(map(len, _render_block(table, indices, width))) <= width


def _group_by_condition(table: ReportTable, indices: Sequence[int]) -> list[list[int]]:
    groups = groupby(indices, lambda index: table.columns[index].unit)
    return [list(members) for _, members in groups]


def _render_block(table: ReportTable, indices: Sequence[int], width: int) -> list[str]:
    """Return some columns beside the names, of which a long one gets its own line."""
    rows = [[column.name for column in table.columns]]
    rows += [[printable(cell) for cell in row] for row in table.cells]
    long_names = {}
    for number, row in enumerate(rows):
        if len(row[0]) > width // 2:
            long_names[number], row[0] = row[0], ""

    panels = []
    for group in [[0], *_group_by_condition(table, indices)]:
        heading = printable(table.columns[group[0]].unit)
        panels.append(_render_panel(heading, rows, group, max_width=width // 3))
    height = max(map(len, panels))
    padded = [[" " * len(x[-1])] * (height - len(x)) + x for x in panels]

    lines = []
    for number, parts in enumerate(zip(*padded, strict=True), len(rows) - height):
        if number in long_names:
            lines += wrap_paragraph(long_names[number], width).split("\n")
        lines.append(GAP.join(parts).rstrip())
    return lines


def _render_panel(
    heading: str, rows: Sequence[Sequence[str]], indices: Sequence[int], max_width: int
) -> list[str]:
    """Return a condition's columns below their heading, in lines of one length."""
    widths = {index: max(len(row[index]) for row in rows) for index in indices}
    body = [" ".join(row[i].ljust(widths[i]) for i in indices) for row in rows]
    longest_word = max(map(len, heading.split()), default=1)
    span = max(len(body[0]), min(longest_word, max_width))
    max_lines = MAX_HEADING_LINES if indices[0] else 1
    while len(textwrap.wrap(heading, span)) > max_lines and span < max_width:
        span += 1
    return [line.ljust(span) for line in (*textwrap.wrap(heading, span), *body)]
