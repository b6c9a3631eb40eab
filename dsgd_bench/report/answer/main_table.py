"""The answer's tables of results and times at the largest size, with footnotes."""

from collections.abc import Sequence
from dataclasses import replace
from math import inf

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_groups
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer import result_lines, setup, table
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.overview import Note
from dsgd_bench.report.tables.table import ReportTable
from dsgd_bench.spec import communication
from dsgd_bench.spec.forms import DROP_STRAGGLERS

PLAIN = "plain all-reduce"

VARIANT_NOTE = "Our variant of the published algorithm."


def select_columns(columns: Sequence[Column]) -> list[Column]:
    """Return each condition at its largest size; a single one keeps all its sizes."""
    largest = {column.condition: column for column in columns}  # sizes ascend
    return list(largest.values()) if len(largest) > 1 else list(columns)


def select_rows(columns: Sequence[Column]) -> table.Rows:
    """Return the rows of the table; a sweep has only the plain and best all-reduce."""
    rows = table.list_rows(columns)
    if not all("protocol" in column.trial.factors for column in columns):
        return rows
    rivals = {name: x for name, x in rows.items() if _is_rival(_first(x))}
    if any(_is_form(x) for column in columns for x in column.verdict.configs):
        plain = list(map(find_plain, columns))
        best = list(map(_find_best, columns))
        groups = {name_groups(config.trial) for config in best if config}
        suffix = f" ({min(groups)})" if len(groups) == 1 and all(groups) else ""
        rows = {PLAIN + suffix: plain} if any(plain) else {}
        return rows | {result_lines.name_baseline(columns) + suffix: best} | rivals
    # The control is in the full table, and causes a warning.
    ranked = {name: x for name, x in rows.items() if not _first(x).is_control}
    return ranked or rows


def build_tables(
    columns: Sequence[Column],
) -> tuple[ReportTable, ReportTable, list[Note]]:
    """Return the results and the times of `select_columns`, and their footnotes."""
    footnotes: list[Note] = []

    def add_footnote(text: str) -> str:
        footnotes.append(Note(f"({len(footnotes) + 1})", text))
        return f" {footnotes[-1].label}"

    marks: dict[tuple[int, int], str] = {}
    told = [
        x
        for x in columns
        if _is_told(x.verdict.result.baseline) or _is_told(_find_best(x))
    ]
    told_mark = add_footnote(_describe_told(told, columns)) if told else ""
    is_padded = [labels.PARAMETERS_KEY in column.trial.factors for column in columns]
    padded_mark = ""
    if any(is_padded) and not all(is_padded):
        padded_mark = add_footnote(setup.describe_padding(columns))
    for index, column in enumerate(columns):
        result = column.verdict.result
        marks[index, 0] = padded_mark if is_padded[index] else ""
        is_unmarked = not _is_told(_find_best(column))
        if _is_told(result.baseline) and (
            result.winner is result.baseline or is_unmarked
        ):
            marks[index, 1] = told_mark

    rows = select_rows(columns)
    times, cells = table.format_table(columns, rows), []
    has_variant = any(_is_variant(x) for configs in rows.values() for x in configs)
    variant_mark = add_footnote(VARIANT_NOTE) if has_variant else ""
    for (name, *texts), configs in zip(times.cells, rows.values(), strict=True):
        is_variant = all(_is_variant(config) for config in configs if config)
        for index, config in enumerate(configs):
            if _is_told(config) and any(columns[index] is column for column in told):
                texts[index] += told_mark
            if _is_variant(config) and not is_variant:
                texts[index] += variant_mark
        cells.append((name + variant_mark if is_variant else name, *texts))
    results = result_lines.build_table(columns, marks)
    return results, replace(times, cells=tuple(cells)), footnotes


def _is_told(config: ConfigSummary | None) -> bool:
    """Return whether a row drops the ranks that the study names as slow."""
    return bool(config and config.trial.settings.get(DROP_STRAGGLERS))


def _describe_told(told: Sequence[Column], columns: Sequence[Column]) -> str:
    """Return the footnote, with the times of the form that measures the speeds."""
    unit, unit_seconds = table.choose_unit(columns)
    times = []
    for column in told:
        forms = [
            x
            for x in column.verdict.configs
            if x.trial.facts and x.trial.facts.balances
        ]
        seconds = min(
            (median_seconds(x) for x in forms if not _is_told(x)), default=inf
        )
        if seconds < inf:
            times.append(table.format_time(seconds / unit_seconds))
    text = "Told which rank is slow. If it must measure that,"
    if not times:
        return f"{text} there is no time to compare."
    exception = ", where it has a time" if len(times) < len(told) else ""
    return f"{text} it takes {join_names(times)} {unit}{exception}."


def _first(configs: Sequence[ConfigSummary | None]) -> ConfigSummary:
    return next(config for config in configs if config)


def _is_rival(config: ConfigSummary) -> bool:
    return not (config.trial.is_all_reduce or config.is_control)


def _is_variant(config: ConfigSummary | None) -> bool:
    return bool(config and config.trial.facts and config.trial.facts.is_extension)


def _accumulates(config: ConfigSummary) -> bool:
    trial = config.trial
    return labels.ACCUMULATION_KEY in trial.settings and trial.accumulation > 1


def _has_sixteen_bits(config: ConfigSummary) -> bool:
    return bool(communication.sixteen_bit_dtype(config.trial.settings))


def _is_form(config: ConfigSummary) -> bool:
    """Return whether a configuration is an all-reduce other than the plain one."""
    is_changed = _accumulates(config) or _has_sixteen_bits(config)
    return config.trial.is_all_reduce and (is_changed or not config.trial.is_reference)


def find_plain(column: Column) -> ConfigSummary | None:
    """Return a column's all-reduce without balancing, accumulation or 16 bits."""
    configs = column.verdict.configs
    return next((x for x in configs if x.trial.is_reference and not _is_form(x)), None)


def _find_best(column: Column) -> ConfigSummary | None:
    """Return a column's fastest all-reduce, preferably a ranked one."""
    rows = [row for row in column.verdict.rows if row.trial.is_all_reduce]
    return max(rows, key=lambda row: row.can_win, default=None)
