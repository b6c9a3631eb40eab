"""The answer's table of times at the largest size, with one row per condition."""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_groups
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.answer import table
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.names import name_baseline
from dsgd_bench.report.tables.table import ReportColumn, ReportTable
from dsgd_bench.spec import communication

PLAIN = "plain all-reduce"

VARIANT_MARK = "*"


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
    if _has_forms(columns):
        plain = list(map(find_plain, columns))
        best = list(map(_find_best, columns))
        groups = {name_groups(config.trial) for config in best if config}
        suffix = f" ({min(groups)})" if len(groups) == 1 and all(groups) else ""
        rows = {PLAIN + suffix: plain} if any(plain) else {}
        return rows | {name_baseline(columns) + suffix: best} | rivals
    # The control is in the full table, and causes a warning.
    ranked = {name: x for name, x in rows.items() if not _first(x).is_control}
    return ranked or rows


def name_places(columns: Sequence[Column]) -> list[str]:
    """Return the condition, the size, or both, of each of `select_columns`."""
    has_sizes = len({column.size for column in columns}) > 1
    has_conditions = len({column.condition for column in columns}) > 1
    places = []
    for column in columns:
        size = pluralize(column.size, column.unit)
        if has_sizes and has_conditions and column.phrase:
            places.append(f"{column.phrase}, {size}")
        elif has_sizes or not column.phrase:
            places.append(size)
        else:
            places.append(column.phrase)
    return places


def build_table(columns: Sequence[Column]) -> ReportTable:
    """Return the times of `select_columns`, with a mark on our own variants."""
    rows = select_rows(columns)
    times = table.format_table(columns, rows)
    by_algorithm = []
    for (name, *cells), configs in zip(times.cells, rows.values(), strict=True):
        if all(_is_variant(config) for config in configs if config):
            by_algorithm.append((name + VARIANT_MARK, *cells))
            continue
        for index, config in enumerate(configs):
            if _is_variant(config):
                cells[index] += VARIANT_MARK
        by_algorithm.append((name, *cells))

    header = [ReportColumn("", "", str, left=True)]
    header += [ReportColumn(name, "", str) for name, *_ in by_algorithm]
    by_condition = []
    for index, place in enumerate(name_places(columns), 1):
        by_condition.append((place, *(row[index] for row in by_algorithm)))
    transposed = ReportTable(tuple(header), tuple(by_condition))
    if table.fits(transposed, table.MAX_COLUMNS):
        return transposed
    # Many algorithms, or long names, are easier to read one below the other.
    corner = replace(times.columns[0], unit="")
    return ReportTable((corner, *times.columns[1:]), tuple(by_algorithm))


def describe_marks(columns: Sequence[Column]) -> str:
    """Return the line below the table: its mark, and which all-reduce is compared."""
    rows = select_rows(columns)
    sentences = []
    if any(_is_variant(config) for configs in rows.values() for config in configs):
        sentences.append(f"{VARIANT_MARK} Our variant of the algorithm.")
    is_compared = any(column.verdict.result.is_over_all_reduce for column in columns)
    if is_compared and _has_forms(columns):
        sentences.append(f"The results use the {name_baseline(columns)}.")
    return " ".join(sentences)


def _has_forms(columns: Sequence[Column]) -> bool:
    """Return whether a sweep has run all-reduce in other forms than the plain one."""
    if not all("protocol" in column.trial.factors for column in columns):
        return False
    return any(_is_form(x) for column in columns for x in column.verdict.configs)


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
