"""The answer's table: the conditions at the largest size, their speedups, footnotes."""

from collections.abc import Sequence
from dataclasses import replace
from math import inf

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import REFERENCE, ConfigSummary
from dsgd_bench.analysis.display_names import name_groups, name_kind
from dsgd_bench.analysis.winners import median_seconds, speedup_bound
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer import setup, table
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.overview import Note
from dsgd_bench.report.tables.numbers import TIMES, format_number
from dsgd_bench.report.tables.table import ReportTable
from dsgd_bench.spec import communication
from dsgd_bench.spec.forms import DROP_STRAGGLERS

ALL_REDUCE = name_kind(REFERENCE)

VARIANT_NOTE = "Our variant of the published algorithm."


def select_columns(columns: Sequence[Column]) -> list[Column]:
    """Return each condition at its largest size; a single one keeps all its sizes."""
    largest = {column.condition: column for column in columns}  # sizes ascend
    return list(largest.values()) if len(largest) > 1 else list(columns)


def build_main_table(columns: Sequence[Column]) -> tuple[ReportTable, list[Note]]:
    """Return the table of `select_columns`, and its footnotes."""
    footnotes: list[Note] = []

    def add_footnote(text: str) -> str:
        footnotes.append(Note(f"({len(footnotes) + 1})", text))
        return f" {footnotes[-1].label}"

    headings = [column.phrase for column in columns]
    is_padded = [labels.PARAMETERS_KEY in column.trial.factors for column in columns]
    if any(is_padded) and not all(is_padded):
        mark = add_footnote(setup.describe_padding(columns))
        headings = [
            heading + mark if padded else heading
            for heading, padded in zip(headings, is_padded, strict=True)
        ]

    rows, baseline = table.list_rows(columns), ALL_REDUCE
    forms = [x for column in columns for x in column.verdict.configs if _is_form(x)]
    if forms:
        is_best = all(column.verdict.has_best_all_reduce for column in columns)
        baseline = f"{'best' if is_best else 'fastest'} {ALL_REDUCE}"
    if all("protocol" in column.trial.factors for column in columns):
        rivals = {name: x for name, x in rows.items() if _is_rival(_first(x))}
        if forms:
            best = [_find_best(column, all_reduce=True) for column in columns]
            mark = add_footnote(_describe_forms([x for x in best if x] or forms))
            plain = list(map(find_plain, columns))
            groups = {name_groups(x.trial) for x in best if x}
            suffix = f" ({min(groups)})" if len(groups) == 1 and all(groups) else ""
            mark = suffix + mark
            rows = {f"plain {ALL_REDUCE}{suffix}": plain} if any(plain) else {}
            rows |= {baseline + mark: best, **rivals}
        elif rivals:  # the control is in the full table, and causes a warning
            rows = {name: x for name, x in rows.items() if not _first(x).is_control}

    times = table.format_table(columns, rows, headings)
    cells = list(times.cells)
    if any(_is_variant(config) for configs in rows.values() for config in configs):
        mark = add_footnote(VARIANT_NOTE)
        pairs = zip(cells, rows.values(), strict=True)
        cells = [_mark_variants(texts, configs, mark) for texts, configs in pairs]
    if any(speedups := list(map(_format_speedup, columns))):
        cells.append((f"{table.SPEEDUP_ROW} over {baseline}", *speedups))
    return replace(times, cells=tuple(cells)), footnotes


def _first(configs: Sequence[ConfigSummary | None]) -> ConfigSummary:
    return next(config for config in configs if config)


def _is_rival(config: ConfigSummary) -> bool:
    return not (config.trial.is_all_reduce or config.is_control)


def _is_variant(config: ConfigSummary | None) -> bool:
    return bool(config and config.trial.facts and config.trial.facts.is_extension)


def _mark_variants(
    row: Sequence[str], configs: Sequence[ConfigSummary | None], mark: str
) -> tuple[str, ...]:
    """Mark the cells of a row that ran our variant, or its name if they all did."""
    name, *times = row
    if all(_is_variant(config) for config in configs if config):
        return (name + mark, *times)
    pairs = zip(times, configs, strict=True)
    return (name, *(time + mark if _is_variant(x) else time for time, x in pairs))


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


def _find_best(column: Column, *, all_reduce: bool) -> ConfigSummary | None:
    """Return a column's first all-reduce or first rival, preferably a ranked one."""
    rows = [
        row
        for row in column.verdict.rows
        if not row.is_control and row.trial.is_all_reduce == all_reduce
    ]
    return max(rows, key=lambda row: row.can_win, default=None)


def _describe_forms(best: Sequence[ConfigSummary]) -> str:
    """Return the changes that all-reduce's fastest forms have."""
    facts = [(x.trial.facts, x.trial.settings) for x in best if x.trial.facts]
    drops = [bool(y.get(DROP_STRAGGLERS)) for x, y in facts if x.balances]
    changes = {
        "balance the load": False in drops,
        "drop a slow rank": True in drops,
        "accumulate": any(map(_accumulates, best)),
        "overlap": any(x.overlapped_form_of or y.get("buckets") for x, y in facts),
        "send 16 bits": any(map(_has_sixteen_bits, best)),
    }
    used = [change for change, is_used in changes.items() if is_used]
    if not used:
        return "No other form of all-reduce was faster than the plain one."
    return f"It may {join_names(used, 'or')}, if faster."


def _format_speedup(column: Column) -> str:
    """Return the ratio of a column's best all-reduce to its best other row."""
    baseline = _find_best(column, all_reduce=True)
    rival = _find_best(column, all_reduce=False)
    if not (column.verdict.winner and baseline and rival):
        return ""
    if not (baseline.can_win and rival.can_win):
        return ""
    seconds, rival_seconds = median_seconds(baseline), median_seconds(rival)
    if max(seconds, rival_seconds) < inf and rival_seconds > 0.0:
        return _format_ratio(seconds / rival_seconds)
    if bound := speedup_bound(rival, baseline):
        return f"{table.BOUND_MARK} {_format_ratio(bound)}"
    bound = speedup_bound(baseline, rival)
    return f"< {_format_ratio(1 / bound)}" if bound else ""


def _format_ratio(ratio: float) -> str:
    return (f"{ratio:.2f}" if 0.1 <= ratio < 1 else format_number(ratio)) + TIMES
