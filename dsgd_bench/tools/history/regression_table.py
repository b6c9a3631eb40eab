"""Before/after table showing which configurations became faster or slower."""

from collections.abc import Iterator, Sequence
from math import isclose
from typing import NamedTuple

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary, compare_configs
from dsgd_bench.analysis.metrics.run_record import per_step
from dsgd_bench.analysis.sweep_rows import name_form, name_row
from dsgd_bench.report.answer.grid import name_conditions
from dsgd_bench.report.tables.numbers import format_estimate, format_number
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, tabulate
from dsgd_bench.tools.history.regressions import (
    NOT_COMPARABLE,
    TimeChange,
    spans_repair,
)


class ChangeRow(NamedTuple):
    """One table row: a configuration, labeled as in its report, and its change."""

    line: ConfigSummary
    change: TimeChange


def group_by_study(
    changes: Sequence[TimeChange],
) -> Iterator[tuple[str, list[ChangeRow]]]:
    """Yield each study's name and changed configurations, in report order."""
    by_study: dict[str, dict[int, TimeChange]] = {}
    for change in changes:
        study = by_study.setdefault(change.after.first.trial.study, {})
        study[id(change.after)] = change
    for name, study_changes in sorted(by_study.items()):
        summaries = compare_configs([change.after for change in study_changes.values()])
        if any(x.trial.cell.row or x.trial.is_timing_only for x in summaries):
            summaries = name_conditions(summaries)
        yield (
            name,
            [
                ChangeRow(summary, study_changes[id(summary.group)])
                for summary in summaries
            ],
        )


def comparison_table(rows: Sequence[ChangeRow]) -> ReportTable:
    """Return the table of times before and after, their ratio and its significance."""
    units = {_unit(row) for row in rows}
    unit = units.pop() if len(units) == 1 else ""
    columns = [
        ReportColumn("case", "", lambda row: row.line.case, left=True),
        ReportColumn("algorithm", "", _name_algorithm, left=True),
        ReportColumn(
            "slowdown",
            "",
            lambda row: row.line.condition_name or row.line.trial.slowdown,
            left=True,
        ),
        ReportColumn("time", "", _unit, left=True),
        ReportColumn(
            "before", unit, lambda row: _format_time(row.change, row.change.before)
        ),
        ReportColumn(
            "after", unit, lambda row: _format_time(row.change, row.change.after)
        ),
        ReportColumn("after / before", "1", format_ratio),
        ReportColumn("verdict", "", format_verdict),
    ]
    hidden = {"case": not any(row.line.case for row in rows), "time": bool(unit)}
    columns = [column for column in columns if not hidden.get(column.name)]
    return tabulate(columns, rows)


def _name_algorithm(row: ChangeRow) -> str:
    """Return a row's label with its group size, and any other earlier form."""
    label = row.line.algorithm
    groups = labels.format_settings(row.line.trial.factors, [labels.GROUP_KEY])
    label = label if groups in label else f"{label}, {groups}"
    if row.line.trial.cell.is_plain_ddp:
        label = name_row(row.line.trial)
    earlier = name_form(row.change.before.first.trial)
    is_same = earlier == name_form(row.line.trial)
    return label if is_same else f"{label} (before: {earlier or 'plain'})"


def format_verdict(row: ChangeRow) -> str:
    """Return the verdict cell: "faster", "slower", or why neither can be claimed."""
    ratio = row.change.ratio
    if spans_repair(row.change):
        return NOT_COMPARABLE
    if ratio is None:
        return "no common repeat"
    if ratio.low == ratio.high == 1.0:
        return "equal"
    return row.change.significance.label


def _unit(row: ChangeRow) -> str:
    if row.line.trial.is_timing_only:
        return "s per step"
    if row.change.is_at_first_crossing:
        return "s to first crossing"
    return "s to target" if row.change.to_target else "s per epoch"


def _format_time(change: TimeChange, group: RunGroup) -> str:
    """Return the answer's time, with the count of runs at the target if any missed."""
    if group.first.trial.is_timing_only:
        step, earlier = group.median(per_step), change.before.median(per_step)
        if group is not change.before and step and earlier and change.ratio:
            scaled = earlier * change.ratio.value  # for the earlier step's samples
            if not isclose(scaled, step, rel_tol=1e-3):
                return f"{format_number(scaled)} (scaled)"
        return format_number(step)
    time = group.time_to_target if change.to_target else group.time_per_epoch
    text = format_number(time.value if time else None)
    if time is not None and time.bound is not None:
        text = format_estimate(time)
    if not change.to_target or group.reached == len(group.runs):
        return text
    return f"{text} ({group.reached}/{len(group.runs)})"


def format_ratio(row: ChangeRow) -> str:
    """Return the cell with the ratio of the later to the earlier time."""
    return format_estimate(row.change.ratio)
