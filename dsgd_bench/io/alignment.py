"""Column alignment for plain-text tables, shared by reports and benchmarks."""

from collections.abc import Sequence

GAP = "  "
"""Separator between two columns."""


def align_row(cells: Sequence[str], widths: Sequence[int], left: Sequence[bool]) -> str:
    """Join cells into one line, each padded to its width.

    A cell is left-aligned if its entry in `left` is true, and right-aligned otherwise.
    """
    padded = (
        cell.ljust(width) if is_left else cell.rjust(width)
        for cell, width, is_left in zip(cells, widths, left, strict=True)
    )
    return GAP.join(padded).rstrip()
