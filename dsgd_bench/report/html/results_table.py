"""The HTML table of results: best first in each condition, with the winner marked."""

from collections.abc import Iterator
from dataclasses import dataclass

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.results import Column, Table
from dsgd_bench.report.verdict import Certainty, Verdict, decide


@dataclass(frozen=True)
class RankedRow:
    """One row of the table.

    Attributes
    ----------
    point : int
        Index of its configuration in `Study.lines`.
    condition : str
        Label of its case and slowdown; may be empty.
    badge : str
        "fastest", "tied", "control", or empty.
    starts_block : bool
        Whether it is the first row of its condition.
    """

    point: int
    condition: str
    badge: str
    starts_block: bool


@dataclass(frozen=True)
class RankedTable:
    """The table of results, and the values that ``table.html.jinja`` adds to it.

    Attributes
    ----------
    table : Table
    ranking : list of RankedRow
    bars : list of dict
        Fraction of the time in each time category, for each row.
    roles : list of str
        CSS class of each column; may be empty.
    """

    table: Table
    ranking: list[RankedRow]
    bars: list[dict[str, float]]
    roles: list[str]


def rank(study: Study) -> RankedTable:
    """Return the table of results, arranged for the page.

    The ranked time directly follows the labels, so that it fits on a narrow screen.
    Bars replace most columns of time shares.
    """
    ranking = list(_ranking(study))
    table = results.without(study.results, results.BARS)
    roles = [_role(column, study) for column in table.columns]
    order = sorted(
        range(len(roles)), key=lambda i: (not table.columns[i].left, not roles[i])
    )
    shown = Table(
        tuple(table.columns[i] for i in order),
        tuple(tuple(table.cells[row.point][i] for i in order) for row in ranking),
        tuple(i for i, row in enumerate(ranking) if i and row.starts_block),
        {
            name: tuple(keys[row.point] for row in ranking)
            for name, keys in table.keys.items()
        },
    )
    bars = [results.shown_shares(study.lines[row.point].group) for row in ranking]
    return RankedTable(shown, ranking, bars, [roles[i] for i in order])


def _ranking(study: Study) -> Iterator[RankedRow]:
    """Yield the rows, condition by condition and best first."""
    points = {id(line): point for point, line in enumerate(study.lines)}
    for verdict in study.verdicts or decide(study.lines):
        for place, line in enumerate(verdict.lines):
            badge = _badge(line, verdict)
            yield RankedRow(points[id(line)], verdict.condition, badge, place == 0)


def _badge(line: ConfigSummary, verdict: Verdict) -> str:
    if line.is_control:
        return "control"
    leads = any(line is leader for leader in (verdict.winner, *verdict.tied))
    if not leads or verdict.certainty is Certainty.UNOPPOSED:
        return ""
    return "tied" if verdict.tied else "fastest"


def _role(column: Column, study: Study) -> str:
    """Return the CSS class of a label or ranked time; empty for any other column."""
    if column.left:
        return "algorithm" if column.name == "algorithm" else "condition"
    any_target = any(line.group.first.trial.target for line in study.lines)
    ranked = "time to target" if any_target else "epoch"
    return "result" if (column.name, column.unit) == (ranked, "s") else ""
