"""Tables with groups of columns, in which programs get `Overview.grids`."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from dsgd_bench.io.escape import printable
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

MARK = "*"


class GroupedCell(NamedTuple):
    """The entries of one row in the columns of one group."""

    parts: tuple[str, ...]
    is_marked: bool = False


class GroupedRow(NamedTuple):
    """A label, and one cell per group of columns."""

    label: str
    cells: tuple[GroupedCell, ...]


class RowBlock(NamedTuple):
    """Rows under a heading, which has a summary for each group of columns."""

    heading: str
    summaries: tuple[Sequence[str], ...]
    rows: tuple[GroupedRow, ...]


@dataclass(frozen=True)
class GroupedTable:
    """A table of formatted cells, in which each group has the same columns."""

    groups: tuple[str, ...]
    columns: tuple[str, ...]
    blocks: tuple[RowBlock, ...]
    footers: tuple[tuple[str, str], ...] = ()
    notes: tuple[str, ...] = ()
    short_notes: tuple[str, ...] = ()
    marked_column: int = 0
    corner: str = ""
    is_dense: bool = False

    @property
    def width(self) -> int:
        """Number of characters in the longest line of `render_lines`."""
        return max(map(len, self.render_lines()))

    def list_headers(self, group: int) -> list[str]:
        """Return the headers of a group's columns; an empty column has none."""
        cells = [row.cells[group] for block in self.blocks for row in block.rows]
        return [
            header * any(cell.parts[index] for cell in cells)
            for index, header in enumerate(self.columns)
        ]

    def render_lines(self) -> list[str]:
        """Return the headers and the blocks as plain text, without the footers."""
        table = self.flatten()
        names, units = zip(*((x.name, x.unit) for x in table.columns), strict=True)
        rows = [[printable(x) for x in row] for row in (names, units, *table.cells)]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]

    def split(self, columns: int) -> Iterator["GroupedTable"]:
        """Yield tables with as many of the groups as fit in `columns` characters."""
        start = 0
        for stop in range(1, len(self.groups) + 1):
            is_last = stop == len(self.groups)
            if is_last or self._select(slice(start, stop + 1)).width > columns:
                yield self._select(slice(start, stop))
                start = stop

    def flatten(self) -> ReportTable:
        """Return the blocks as a table with one header row and plain cells."""
        columns = [ReportColumn("", "", str, left=True)] * 2
        columns += [
            ReportColumn(f"{group} {self.corner}".strip(), column, str)
            for group in self.groups
            for column in self.columns
        ]
        padding = [""] * (len(self.columns) - 1)
        cells = []
        for block in self.blocks:
            summaries = (x for each in block.summaries for x in (each[0], *padding))
            cells.append((block.heading, "", *summaries))
            for label, row in block.rows:
                line = ["", label]
                for cell in row:
                    parts = list(map(printable, cell.parts))
                    parts[self.marked_column] += MARK if cell.is_marked else ""
                    line += parts
                cells.append(tuple(line))
        return ReportTable(tuple(columns), tuple(cells))

    def _select(self, groups: slice) -> "GroupedTable":
        blocks = (
            RowBlock(
                block.heading,
                block.summaries[groups],
                tuple(GroupedRow(row.label, row.cells[groups]) for row in block.rows),
            )
            for block in self.blocks
        )
        return replace(self, groups=self.groups[groups], blocks=tuple(blocks))
