"""The result table of an OSU micro-benchmark, among other output.

OSU prints no last line, and job scripts print numbers too. A row is therefore
recognized by its cells and by its size, which doubles from row to row.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field

MAX_GAP = 16
"""Largest ratio between the sizes of two rows with other output between them."""

_SIZE = re.compile(r"([0-9]{1,15})(?: |$)")
_ROW = re.compile(r"[0-9]+ [0-9]+\.[0-9]{2,}(?: (?:[0-9.]+|Pass|Fail))*")
_CUT_ROW = re.compile(r"[0-9]+(?: [0-9]+\.?[0-9]?)?")
_COLUMNS = re.compile(r"# Size\b[^(]*(?:\((.*?)\))?")


@dataclass
class OsuTable:
    """The rows of one run.

    Attributes
    ----------
    rows : list of (int, list of str)
        The message size and the other cells of each row.
    unit : str
        Unit of the first cell; empty if the header does not state it.
    unused : list of str
        Lines that resemble rows, but are broken or do not continue the table.
    cut_size : int or None
        Size of a row that ends before its value is complete.
    """

    rows: list[tuple[int, list[str]]] = field(default_factory=list)
    unit: str = ""
    unused: list[str] = field(default_factory=list)
    cut_size: int | None = None


def read_table(lines: Sequence[str]) -> OsuTable:
    """Return the table in the lines of a run, which has one part per data type."""
    table, last_size, adjacent = OsuTable(), 0, True
    is_open = not any(map(_COLUMNS.match, lines))
    for previous, line in zip(["", *lines], lines, strict=False):
        if columns := _COLUMNS.match(line):
            is_open = not table.rows or previous.startswith("# Datatype")
            last_size, table.unit = 0, table.unit or columns[1] or ""
        elif is_open and (start := _SIZE.match(line)):
            size, is_row = int(start[1]), _ROW.fullmatch(line)
            continues = _continues(size, last_size, adjacent=adjacent)
            if is_row and continues:
                table.rows.append((size, line.split()[1:]))
                last_size, adjacent = size, True
                continue
            if continues and last_size and _CUT_ROW.fullmatch(line):
                table.cut_size = size
            elif is_row or (continues and last_size):
                table.unused.append(line)
                is_open = not is_row
        adjacent = False
    return table


def _continues(size: int, last_size: int, *, adjacent: bool) -> bool:
    """Return whether a size can follow `last_size`; an excerpt may omit rows."""
    if not last_size:
        return True
    ratio, remainder = divmod(size, last_size)
    is_doubled = not remainder and ratio > 1 and ratio.bit_count() == 1
    return is_doubled and (adjacent or ratio <= MAX_GAP)
