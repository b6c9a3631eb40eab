"""The answer as one table of all sizes, which programs get as `Overview.grids`.

No report shows it, and its cells keep their released marks.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from dsgd_bench.analysis.standard.advice.deployment import Scope
from dsgd_bench.analysis.standard.advice.grid import GridEntry, ResultGrid
from dsgd_bench.analysis.standard.advice.ranking import Standing
from dsgd_bench.analysis.standard.advice.rows import Situation
from dsgd_bench.report.standard import places
from dsgd_bench.report.standard.table import FormatRange, name_status
from dsgd_bench.report.tables.grouped import (
    GroupedCell,
    GroupedRow,
    GroupedTable,
    RowBlock,
)
from dsgd_bench.report.tables.numbers import DASH, MISSING, TIMES

TIED, DERIVED = "*", "~"


@dataclass(frozen=True)
class GroupedAnswer:
    """The formatting of the ranked `quantity`; only version 2 `accumulates`."""

    grid: ResultGrid
    standings: Mapping[Situation, Standing]
    quantity: str
    format_cost: FormatRange
    accumulates: bool

    def build(self) -> GroupedTable:
        """Return all sizes side by side, with a block of rows for each condition."""
        sizes, blocks = self.grid.sizes, []
        for condition in self.grid.conditions:
            situations = [Situation(condition, size) for size in sizes]
            rows = (
                GroupedRow(
                    row,
                    tuple(GroupedCell(self._format_cell(row, x)) for x in situations),
                )
                for row in self.grid.rows
            )
            advice = tuple([self._advise(x)] for x in situations)
            blocks.append(RowBlock(condition, advice, tuple(rows)))
        names = tuple(places.name_size(size, sizes) for size in sizes)
        return GroupedTable(names, (self.quantity, "accumulation", "range"), (*blocks,))

    def _advise(self, situation: Situation) -> str:
        standing = self.standings.get(situation)
        if not (standing and standing.leaders):
            return "no leader" if standing and situation.size.ranks > 1 else MISSING
        entry, *tied = standing.leaders
        form = entry.form.name.replace(", a worker per node", " per node")
        if entry.is_alone or form == entry.row:
            form = ""
        elif entry.deployment.scope is Scope.WITHOUT_STRAGGLER:  # the header names it
            is_shared = situation.size.ranks > situation.size.nodes > 1
            form = "without its node" if is_shared else "without it"
        words = filter(None, (entry.row, form, self._format_accumulation(entry)))
        return " ".join(words) + (TIED if tied else "")

    def _format_accumulation(self, entry: GridEntry) -> str:
        return f"{TIMES}{entry.accumulation}" if self.accumulates else ""

    def _format_cell(self, row: str, situation: Situation) -> tuple[str, str, str]:
        """Return the marked value or status, the accumulation, and the range."""
        entry = self.grid.cells(situation).get(row)
        if not (entry and entry.is_ranked):
            return name_status(self.grid, row, situation), "", ""
        standing = self.standings.get(situation)
        is_tied = standing and standing.leads(row) and len(standing.leaders) > 1
        value, span = self.format_cost(entry, situation)
        return (
            f"{DERIVED if entry.is_derived else ''}{value}{TIED if is_tied else ' '}",
            self._format_accumulation(entry),
            f"({span})" if DASH in span else "",
        )
