"""Tables of a user's own training loop: its configurations, and waiting by rank."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.metrics.user_loop import RankActivity
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import MISSING, format_number, format_percent
from dsgd_bench.report.tables.table import (
    ReportColumn,
    ReportTable,
    drop_columns,
    table_by_condition,
    tabulate,
)

RANKS_TITLE = "waiting by rank"
RANKS_NOTES = (
    "The latest run of each configuration. compute: time in your own code,"
    " including data loading. caused: seconds that other ranks waited"
    " for this one.",
)
MAX_RANKS = 16
"""Number of ranks listed per run; those that caused the most waiting are kept."""


class _RankRow(NamedTuple):
    condition: str
    rank: int
    activity: RankActivity


def label(config: ConfigSummary) -> str:
    """Return a configuration's algorithm, and the other settings that vary."""
    return ", ".join(filter(None, (config.algorithm, config.case)))


def latest_run(config: ConfigSummary) -> RunMetrics:
    """Return the latest run that took a step, or else the latest run."""
    runs = config.group.runs
    return next((run for run in reversed(runs) if run.times.gradients), runs[-1])


def throughput(run: RunMetrics) -> float | None:
    """Return the steps per second of all ranks together, until the last one ended."""
    seconds = run.times.blocked_map.until
    return run.times.gradients / seconds if seconds else None


def results_table(configs: Sequence[ConfigSummary]) -> ReportTable:
    """Return one row per configuration, with medians over its runs."""

    def percent(category: str) -> ReportColumn:
        return ReportColumn(
            category,
            "%",
            lambda c: format_percent(results.time_fractions(c.group).get(category)),
        )

    columns = [
        ReportColumn("algorithm", "", label, left=True),
        ReportColumn("runs", "", _runs_cell),
        ReportColumn("steps", "per rank", results.steps_cell),
        ReportColumn(
            "throughput", "steps/s", lambda c: format_number(c.group.median(throughput))
        ),
        ReportColumn(
            "loss", "at the end", lambda c: format_number(c.group.median(_last_loss))
        ),
        *map(percent, ("compute", "waiting", "transfer", "update")),
    ]
    if any(results.time_fractions(c.group).get("group") for c in configs):
        columns.append(percent("group"))
    return _without_empty_columns(tabulate(columns, configs))


def details_table(configs: Sequence[ConfigSummary]) -> ReportTable:
    """Return the columns of a study's second table that apply to a training loop."""
    table = drop_columns(results.details_table(configs), ["slowdown", "steps per rank"])
    return _without_empty_columns(table)


def ranks_table(configs: Sequence[ConfigSummary]) -> ReportTable | None:
    """Return one row per rank of each configuration; None if no step was taken."""
    rows = []
    for config in configs:
        loop = latest_run(config).loop
        ranks = [
            item for item in enumerate(loop.ranks if loop else ()) if item[1].steps
        ]
        worst = sorted(ranks, key=lambda item: -item[1].caused)[:MAX_RANKS]
        rows += [_RankRow(label(config), *item) for item in sorted(worst)]
    return table_by_condition(_RANK_COLUMNS, rows) if rows else None


def _runs_cell(config: ConfigSummary) -> str:
    runs = len(config.group.runs)
    incomplete = runs - config.group.statuses["completed"]
    return f"{runs} ({incomplete} incomplete)" if incomplete else str(runs)


def _last_loss(run: RunMetrics) -> float | None:
    return run.loop.loss_curve[-1][1] if run.loop and run.loop.loss_curve else None


def _without_empty_columns(table: ReportTable) -> ReportTable:
    empty = [
        column.name
        for index, column in enumerate(table.columns)
        if all(row[index] == MISSING for row in table.cells)
    ]
    return drop_columns(table, empty)


def _waiting_cell(row: _RankRow) -> str:
    seconds = row.activity.seconds
    return format_percent(row.activity.waiting / seconds if seconds else None)


def _awaited_cell(row: _RankRow) -> str:
    return MISSING if row.activity.waited_for is None else str(row.activity.waited_for)


_RANK_COLUMNS = (
    ReportColumn("rank", "", lambda row: str(row.rank)),
    ReportColumn("steps", "", lambda row: str(row.activity.steps)),
    ReportColumn(
        "compute",
        "ms per step",
        lambda row: format_number(1e3 * row.activity.compute / row.activity.steps),
    ),
    ReportColumn("waiting", "%", _waiting_cell),
    ReportColumn("mostly for", "rank", _awaited_cell),
    ReportColumn("caused", "s", lambda row: format_number(row.activity.caused)),
)
