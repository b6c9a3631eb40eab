"""The table of times to target, by algorithm, condition and size."""

import textwrap
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Basis
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.alignment import GAP
from dsgd_bench.io.escape import printable
from dsgd_bench.io.omission_reason import HOPELESS_CAUSE
from dsgd_bench.report.answer.grid import MISSED, REACHED, Column, describe_outcome
from dsgd_bench.report.answer.omitted_rows import format_prediction
from dsgd_bench.report.tables.numbers import (
    choose_time_unit,
    format_number,
    format_rounded,
)
from dsgd_bench.report.tables.renderers import wrap_paragraph
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

NOT_RUN = "not run"

FEWER_SEEDS, PREDICTED = "†", "~"

UNIT_NAMES = {"s": "seconds", "min": "minutes", "h": "hours"}

MAX_COLUMNS = 80
"""Width of the answer, in any terminal that is at least as wide."""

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


def choose_unit(grid: Sequence[Column]) -> tuple[str, float]:
    """Return the unit of a table's times, and its seconds."""
    shortest = min(median_seconds(x) for column in grid for x in column.verdict.rows)
    return choose_time_unit(shortest if shortest < inf else 0.0)


def format_table(grid: Sequence[Column], rows: Rows) -> ReportTable:
    """Return the times; a column has a size as its name, and a heading as its unit."""
    unit, unit_seconds = choose_unit(grid)
    measures = dict.fromkeys(x.verdict.measure.removeprefix("time ") for x in grid)
    title = f"{UNIT_NAMES.get(unit, unit)} {' or '.join(measures)}"
    if any(x.verdict.result.basis not in (Basis.RUNS, Basis.RACE) for x in grid):
        runs = {len(x.compared.runs) for own in rows.values() for x in own if x}
        title += ", in one run" if runs == {1} else ", in the runs"
    if any(x.reason.cause != HOPELESS_CAUSE for y in grid for x in y.omitted):
        title += ", or [predicted throughput]"

    columns = [ReportColumn(f"{grid[0].unit}s", title, str, left=True)]
    columns += [ReportColumn(str(column.size), column.phrase, str) for column in grid]
    lines = []
    for name, configs in add_untrained_rivals(grid, rows).items():
        cells = []
        for column, config in zip(grid, configs, strict=True):
            omitted = [form for form in column.omitted if form.name == name]
            hopeless = [x.reason for x in omitted if x.reason.cause == HOPELESS_CAUSE]
            if config is None and hopeless:
                cells.append(
                    _format_predicted(hopeless[0].round_seconds / unit_seconds)
                )
            elif config is None and omitted:
                cells.append(format_prediction(omitted, column))
            else:
                mark = FEWER_SEEDS if has_fewer_seeds(config, column) else ""
                cells.append(format_cell(config, unit_seconds) + mark)
        lines.append((name, *cells))
    return ReportTable(tuple(columns), tuple(lines))


def add_untrained_rivals(grid: Sequence[Column], rows: Rows) -> Rows:
    """Return the rows, and one for each rival that was omitted in every column."""
    names: set[str] = set()
    for column in grid:
        names.update(x.name for x in column.omitted if not x.trial.is_all_reduce)
    added: Rows = {name: [None] * len(grid) for name in sorted(names - rows.keys())}
    return rows | added


def has_fewer_seeds(config: ConfigSummary | None, column: Column) -> bool:
    """Return whether a row of a race has fewer runs than the result, or no race."""
    if column.verdict.is_unraced:
        return config is not None and len(config.group.runs) == 1
    result = column.verdict.result
    is_raced = config is not None and result.basis is Basis.RACE
    return bool(config and is_raced and len(config.group.runs) < result.seeds)


def format_cell(config: ConfigSummary | None, unit_seconds: float) -> str:
    """Return a row's time, or the reason why it has none."""
    outcome = describe_outcome(config) if config else NOT_RUN
    if config and outcome == MISSED and config.group.is_raced and config.trial.target:
        # A race gives up on a row soon after the leader's time.
        seconds = min(map(config.group.find_allowed_seconds, config.group.runs))
        return f">{format_time(seconds / unit_seconds)}"
    if config and outcome == MISSED and (needed := config.group.median(_predict_time)):
        return f"{MISSED} ({_format_predicted(needed / unit_seconds)})"
    if config is None or outcome != REACHED:
        return outcome
    time = format_time(median_seconds(config) / unit_seconds)
    return (
        f"{time} (unranked)" if config.unfinished_phase or config.is_unstable else time
    )


def _predict_time(run: RunMetrics) -> float | None:
    return run.trial.needed_epochs * (run.times.per_epoch or 0.0) or None


def _format_predicted(value: float) -> str:
    return PREDICTED + format_rounded(value, digits=2)


def format_time(value: float) -> str:
    """Return a time near 1 with two decimals, and any other with three digits."""
    return f"{value:.2f}" if 0.3 <= value < 1 else format_number(value)


def render_text(table: ReportTable, width: int) -> list[str]:
    """Return the lines of the table, in as many blocks of columns as `width` needs."""
    if not table.has_units:  # only units are wrapped into headings
        columns = [replace(x, name="", unit=x.name) for x in table.columns]
        table = replace(table, columns=tuple(columns))
    indices = range(1, len(table.columns))
    if len({column.name for column in table.columns[1:]}) == 1:
        lines = _render_block(table, indices, width, 2)
        if max(map(len, lines)) <= width:
            return lines
    blocks: list[list[int]] = [[]]
    for group in _group_by_condition(table, indices):
        parts = [group] if _fits(table, group, width) else [[index] for index in group]
        for part in parts:
            if blocks[-1] and not _fits(table, blocks[-1] + part, width):
                blocks.append([])
            blocks[-1] += part
    lines = _render_block(table, blocks[0], width)
    for block in blocks[1:]:
        lines += ["", *_render_block(table, block, width)]
    return lines


def fits(table: ReportTable, width: int) -> bool:
    """Return whether `render_text` needs only one block of columns."""
    return "" not in render_text(table, width)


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
    body = [GAP.join(row[i].ljust(widths[i]) for i in indices) for row in rows]
    longest_word = max(map(len, heading.split()), default=1)
    if indices[0] == 0:  # the table's title breaks only at a comma
        longest_word = len(heading.partition(", ")[0]) + heading.count(",")
    span = max(len(body[0]), min(longest_word, max_width), 1)
    wrap = partial(textwrap.wrap, heading, break_on_hyphens=False)
    while len(wrap(span)) > heading_lines and span < max_width:
        span += 1
    headings = wrap(span)
    span = max(map(len, (body[0], *headings))) + len(GAP)
    return [line.ljust(span) for line in (*headings, *body)]
