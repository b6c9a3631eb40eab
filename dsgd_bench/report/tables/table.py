"""Tables of formatted text cells, independent of the output format."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple


@dataclass(frozen=True)
class ReportColumn:
    """A table column: its header, and the function that formats its cells.

    Attributes
    ----------
    name, unit : str
        The header. `unit` is a unit such as "s" or "%", or names the counted quantity.
    cell : callable
        Takes the object behind a row, usually a `ConfigSummary`, and returns the cell's
        text.
    left : bool
        Whether the cells are text and therefore left-aligned.
    wide : bool
        Whether the cells are sentences, which the HTML page may wrap, and which the
        blocks of a split text table do not repeat.
    sort_key : callable, optional
        Numeric sort key for the HTML page, for cells that do not begin with that value.
    """

    name: str
    unit: str
    cell: Callable[[Any], str]
    left: bool = False
    wide: bool = False
    sort_key: Callable[[Any], float | None] | None = None


@dataclass(frozen=True)
class ReportTable:
    """A table of formatted text cells, independent of the output format.

    Attributes
    ----------
    columns : tuple of ReportColumn
    cells : tuple of tuple of str
        One tuple per row, in the order of the columns.
    block_starts : tuple of int
        Indices of the rows that begin a new block.
    sort_keys : mapping of str to tuple of float or None
        Sort keys by column name, which the HTML page uses instead of the cell text.
    """

    columns: tuple[ReportColumn, ...]
    cells: tuple[tuple[str, ...], ...]
    block_starts: tuple[int, ...] = ()
    sort_keys: Mapping[str, tuple[float | None, ...]] = field(default_factory=dict)

    @property
    def has_units(self) -> bool:
        """Whether a header has a unit, so that headers take two lines."""
        return any(column.unit for column in self.columns)


class TableSection(NamedTuple):
    """A table with its title and explanatory notes."""

    title: str
    table: ReportTable
    notes: Sequence[str]


def tabulate(
    columns: Sequence[ReportColumn], rows: Iterable[Any], blocks: Sequence[object] = ()
) -> ReportTable:
    """Format each row with the columns; `blocks` has the key of each row's block."""
    cells = (tuple(column.cell(row) for column in columns) for row in rows)
    starts = (i for i in range(1, len(blocks)) if blocks[i] != blocks[i - 1])
    return ReportTable(tuple(columns), tuple(cells), tuple(starts))


def drop_columns(table: ReportTable, names: Sequence[str]) -> ReportTable:
    """Return the table without the named columns."""
    kept = [i for i, column in enumerate(table.columns) if column.name not in names]
    columns = tuple(table.columns[i] for i in kept)
    cells = tuple(tuple(row[i] for i in kept) for row in table.cells)
    return ReportTable(columns, cells, table.block_starts, table.sort_keys)


def table_by_condition(
    columns: Sequence[ReportColumn], rows: Sequence[Any]
) -> ReportTable:
    """Return a table with one block per ``row.condition``.

    The conditions are the first column, unless there is only one.
    """
    conditions = [row.condition for row in rows]
    if len(set(conditions)) > 1:
        label = ReportColumn("condition", "", lambda row: row.condition, left=True)
        columns = (label, *columns)
    return tabulate(columns, rows, conditions)
