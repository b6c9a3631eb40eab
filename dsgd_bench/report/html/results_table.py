"""The HTML table of results: best first in each condition, with the winner marked."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.verdict import Certainty, Verdict
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables import table as tables_table
from dsgd_bench.report.tables.table import ReportColumn, ReportTable


@dataclass(frozen=True)
class RankedRow:
    """One row of the table.

    Attributes
    ----------
    config_index : int
        Index of its configuration in `StudyReport.configs`.
    condition : str
        Label of its case and slowdown; may be empty.
    badge : str
        "winner", "fastest", "tied", "close", "control", or empty.
    starts_block : bool
        Whether it is the first row of its condition.
    """

    config_index: int
    condition: str
    badge: str
    starts_block: bool


@dataclass(frozen=True)
class RankedTable:
    """The table of results, and the values that ``table.html.jinja`` adds to it.

    Attributes
    ----------
    bars : list of dict
        Fraction of the time in each time category, for each row.
    roles : list of str
        CSS class of each column; may be empty.
    """

    table: ReportTable
    ranking: list[RankedRow]
    bars: list[dict[str, float]]
    roles: list[str]


def ranked_table(study: StudyReport) -> RankedTable:
    """Return the table of results, arranged for the page.

    The ranked time and the speedup directly follow the labels, so that they fit on a
    narrow screen. Bars replace most columns of time shares.
    """
    ranking = list(_ranked_rows(study))
    table = tables_table.drop_columns(study.results, results.BAR_ONLY_CATEGORIES)
    roles = [_css_class(column, study) for column in table.columns]
    order = sorted(
        (i for i, c in enumerate(table.columns) if not _is_step_column(c, study)),
        key=lambda i: (not table.columns[i].left, roles[i] != "result", not roles[i]),
    )
    shown = ReportTable(
        tuple(table.columns[i] for i in order),
        tuple(
            tuple(table.cells[row.config_index][i] for i in order) for row in ranking
        ),
        tuple(i for i, row in enumerate(ranking) if i and row.starts_block),
        {
            name: tuple(keys[row.config_index] for row in ranking)
            for name, keys in table.sort_keys.items()
        },
    )
    bars = [
        results.time_fractions(study.configs[row.config_index].group) for row in ranking
    ]
    return RankedTable(shown, ranking, bars, [roles[i] for i in order])


def steps_table(study: StudyReport) -> ReportTable:
    """Return the labels, and the columns of results that `ranked_table` leaves out."""
    table = study.results
    kept = [
        i for i, c in enumerate(table.columns) if c.left or _is_step_column(c, study)
    ]
    return replace(
        table,
        columns=tuple(table.columns[i] for i in kept),
        cells=tuple(tuple(row[i] for i in kept) for row in table.cells),
    )


def _is_step_column(column: ReportColumn, study: StudyReport) -> bool:
    return column.name in study.STEP_COLUMNS and not _css_class(column, study)


def _ranked_rows(study: StudyReport) -> Iterator[RankedRow]:
    """Yield the rows, condition by condition and best first."""
    if not study.verdicts:
        yield from (RankedRow(i, "", "", i == 0) for i in range(len(study.configs)))
        return
    indices = {id(config): index for index, config in enumerate(study.configs)}
    for verdict in study.verdicts:
        for position, config in enumerate(verdict.configs):
            badge = _badge(config, verdict)
            yield RankedRow(indices[id(config)], verdict.place, badge, position == 0)


def _badge(config: ConfigSummary, verdict: Verdict) -> str:
    if config.is_control:
        return "control"
    if any(config is row for row in verdict.tied):
        return "tied"
    if config is verdict.winner:
        return "tied" if verdict.tied else "winner"
    if verdict.certainty is Certainty.SINGLE_RUN:
        return "fastest" if config is verdict.result.leader else ""
    return "close" if any(config is row for row in verdict.close) else ""


def _css_class(column: ReportColumn, study: StudyReport) -> str:
    """Return the CSS class of a label, the ranked time or the speedup, if any."""
    if column.name == results.SPEEDUP_HEADER:
        return "speedup"
    if column.left:
        return "algorithm" if column.name == "algorithm" else "condition"
    return "result" if (column.name, column.unit) == study.ranked_column else ""
