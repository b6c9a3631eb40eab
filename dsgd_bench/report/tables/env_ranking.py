"""Table and sentences that rank swept environment settings for each algorithm."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.env_ranking import EnvRanking, rank_settings
from dsgd_bench.analysis.stats.speedup_interval import Significance
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import (
    format_comparison,
    format_estimate,
    format_number,
)
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, table_by_condition

TITLE = "Environment settings"

NOTES = (
    "The settings of each algorithm are sorted by time to target, or by time per epoch"
    " if there is no target. Runs are paired by seed.",
    "?: the interval includes 1. It is widened for the number of settings.",
)


class _RankingRow(NamedTuple):
    condition: str
    setting: str
    config: ConfigSummary
    relative_time: str


COLUMNS = (
    ReportColumn("algorithm", "", lambda row: row.config.algorithm, left=True),
    ReportColumn("setting", "", lambda row: row.setting, left=True),
    ReportColumn(
        "time to target", "s", lambda row: results.time_to_target_cell(row.config)
    ),
    ReportColumn(
        "time per epoch",
        "s",
        lambda row: format_estimate(row.config.group.time_per_epoch),
    ),
    ReportColumn("vs. fastest", "", lambda row: row.relative_time),
)


def build_table(configs: Sequence[ConfigSummary]) -> ReportTable | None:
    """Return one line per algorithm, condition and setting; None without a sweep."""
    rows = []
    for ranking in rank_settings(configs):
        cells = [(config, format_comparison(x)) for config, x in ranking.others]
        for config, cell in (ranking.best, "fastest"), *cells:
            rows.append(
                _RankingRow(ranking.condition, ranking.setting(config), config, cell)
            )
    return table_by_condition(COLUMNS, rows) if rows else None


def findings(configs: Sequence[ConfigSummary]) -> list[str]:
    """Return a sentence on the fastest setting of each algorithm and condition."""
    return [_describe(ranking) for ranking in rank_settings(configs)]


def _describe(ranking: EnvRanking) -> str:
    best, subject = ranking.setting(ranking.best), ranking.best.algorithm
    subject += f" ({ranking.condition})" if ranking.condition else ""
    speedups = []
    for config, comparison in ranking.others:
        if not (comparison and comparison.significance is Significance.SLOWER):
            return (
                f"No setting is significantly fastest for {subject}: {best} has the"
                " lowest median time, but is not shown to beat"
                f" {ranking.setting(config)}."
            )
        speedups.append((comparison.ratio.value, ranking.setting(config)))
    speedup, second = min(speedups)
    return (
        f"The fastest setting for {subject} is {best}: {format_number(speedup)} times"
        f" as fast as {second}, which is statistically significant."
    )
