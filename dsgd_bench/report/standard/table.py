"""The table of the answer: one block per condition, and columns for each job size."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from dsgd_bench.report.conditions import format_nodes
from dsgd_bench.report.standard.factors import UsefulThroughput
from dsgd_bench.report.standard.grid import (
    BASELINE,
    MIN_LEAD,
    CellPosition,
    JobSize,
    ThroughputGrid,
    is_tie,
    throughput,
)
from dsgd_bench.report.tables import renderers
from dsgd_bench.report.tables.numbers import DASH, MISSING, format_number, format_si
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

PER_FACTOR = "\N{DIVISION SIGN} sample factor"

TIE, OPEN = " (tie)", "?"
"""Marks of a leader that is tied, and of one that missing evidence could change."""


@dataclass(frozen=True)
class AnswerTable:
    """The formatting of a grid and of its useful throughputs."""

    grid: ThroughputGrid
    useful: Mapping[CellPosition, UsefulThroughput]

    @property
    def factor_sizes(self) -> list[JobSize]:
        """The sizes that have sample factors."""
        return sorted({position.size for position in self.useful})

    def fitted(self) -> ReportTable:
        """Return the table with sample factors for the largest sizes that fit."""
        sizes = self.factor_sizes
        while len(sizes) > 1 and not _fits_line(self.build(sizes)):
            del sizes[0]
        return self.build(sizes)

    def build(self, factor_sizes: Sequence[JobSize]) -> ReportTable:
        """Return the table with sample factors for the given sizes."""
        grid = self.grid
        columns = [ReportColumn("", "", str, left=True)]
        cells = [
            [
                label
                for condition in grid.conditions
                for label in (condition, *(f"  {name}" for name in grid.algorithms))
            ]
        ]
        for size in grid.sizes:
            name = name_size(size, grid.sizes)
            columns.append(ReportColumn(name, "samples/s", str))
            cells.append([*self._throughput_cells(size)])
            if size in factor_sizes:
                columns.append(ReportColumn(name, PER_FACTOR, str))
                cells.append([*self._factor_cells(size)])
        return ReportTable(tuple(columns), tuple(zip(*cells, strict=True)))

    def _throughput_cells(self, size: JobSize) -> Iterator[str]:
        grid = self.grid
        for condition in grid.conditions:
            rivals = grid.rivals(condition, size)
            groups = list(rivals.values())
            tied = len(groups) > 1 and is_tie(*groups[:2])
            leader = grid.leader(condition, size)
            yield leader + TIE * tied if leader else MISSING
            for name in grid.algorithms:
                if name in rivals:
                    rate = throughput(rivals[name])
                    efficiency = rate / (size.ranks * grid.rank_throughput)
                    yield f"{_format_rate(rate)} {efficiency:4.0%}"
                elif (
                    reason := grid.absent.get(CellPosition(condition, name, size))
                ) is None:
                    yield MISSING
                else:
                    yield reason.partition(":")[0] or "failed"

    def _factor_cells(self, size: JobSize) -> Iterator[str]:
        for condition in self.grid.conditions:
            rates = self.grid.rivals(condition, size)
            useful = {x: self.useful[CellPosition(condition, x, size)] for x in rates}
            is_decided = self.grid.leader(condition, size)
            yield name_first_to_target(useful) if is_decided else MISSING
            for name in self.grid.algorithms:
                if name in useful and useful[name].value is not None:
                    yield _format_interval(useful[name])
                elif name in useful and BASELINE in rates:
                    ratio = throughput(rates[name]) / throughput(rates[BASELINE])
                    yield f"break-even {format_number(ratio)}"
                else:
                    yield MISSING


def name_size(size: JobSize, sizes: Sequence[JobSize]) -> str:
    """Return "4 nodes", or "4 ranks" if the nodes do not tell the sizes apart."""
    if size.nodes and len({each.nodes for each in sizes}) == len(sizes):
        return format_nodes(size.nodes)
    ranks = f"{size.ranks} rank{'s' * (size.ranks > 1)}"
    is_shared = sum(each.ranks == size.ranks for each in sizes) > 1
    return f"{ranks}, {format_nodes(size.nodes)}" if is_shared else ranks


def name_first_to_target(useful: Mapping[str, UsefulThroughput]) -> str:
    """Return the algorithm with the highest useful throughput, with any mark."""
    known = {name: each.value for name, each in useful.items() if each.value}
    if not known:
        return MISSING
    first = max(known, key=known.__getitem__)
    others = [each for name, each in useful.items() if name != first]
    if any(not x.value and x.high > MIN_LEAD * known[first] for x in others):
        return first + OPEN
    tied = any(x.value and MIN_LEAD * x.high > useful[first].low for x in others)
    return first + TIE * tied


def _format_interval(useful: UsefulThroughput) -> str:
    value, low, high = map(_format_rate, (useful.value or 0.0, *useful[1:3]))
    return value if low == high else f"{value} ({low}{DASH}{high})"


def _format_rate(rate: float) -> str:
    """Return at most five characters: "35.2", "1468", "23.5k"."""
    return (
        format_number(rate) if rate < 9999.5 else format_si(rate, "").replace(" ", "")
    )


def _fits_line(table: ReportTable) -> bool:
    return renderers.table_width(table) <= renderers.MAX_TEXT_COLUMNS
