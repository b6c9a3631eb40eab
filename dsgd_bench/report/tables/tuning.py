"""Table of tuning results: chosen settings, gain over the defaults, and effort."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.report.tables.numbers import format_number
from dsgd_bench.report.tables.table import ReportColumn, ReportTable
from dsgd_bench.spec.tuning import SearchRecord

MISSED = "missed"


class SearchRow(NamedTuple):
    """The search for one algorithm under one condition, with the labels of both."""

    algorithm: str
    condition: str
    record: SearchRecord


def _seconds(seconds: float | None) -> str:
    return MISSED if seconds is None else format_number(seconds)


def _settings(row: SearchRow) -> str:
    chosen = row.record.chosen.items()
    return ", ".join(f"{key.partition('.')[2]} {value:g}" for key, value in chosen)


COLUMNS = (
    ReportColumn("condition", "", lambda row: row.condition, left=True),
    ReportColumn("algorithm", "", lambda row: row.algorithm, left=True),
    ReportColumn("default", "s", lambda row: _seconds(row.record.default_seconds)),
    ReportColumn("tuned", "s", lambda row: _seconds(row.record.tuned_seconds)),
    ReportColumn("trials", "", lambda row: str(row.record.trials)),
    ReportColumn("chosen settings", "", _settings, left=True),
)


def tuning_table(rows: Sequence[SearchRow]) -> ReportTable:
    """Return one line per search, in blocks by condition."""
    columns = COLUMNS if len({row.condition for row in rows}) > 1 else COLUMNS[1:]
    starts = [
        i for i in range(1, len(rows)) if rows[i].condition != rows[i - 1].condition
    ]
    cells = [tuple(column.cell(row) for column in columns) for row in rows]
    return ReportTable(columns, tuple(cells), tuple(starts))
