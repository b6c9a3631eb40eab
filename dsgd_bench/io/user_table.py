"""Tables that users bring as CSV: typed, or exported by other programs."""

import csv
from collections.abc import Sequence

from dsgd_bench.errors import ConfigError

SEPARATORS = ",;\t"


def rows(text: str, heading: str, example: str) -> list[str]:
    """Return some columns of a table, each row as its cells with commas between them.

    Columns are found by their names, in any order and case. Other columns, spaces,
    empty rows and lines that begin with ``#`` are passed over.

    Parameters
    ----------
    text : str
        The table; its cells are separated by one of `SEPARATORS`.
    heading, example : str
        The names of the columns and a row of them, in the form that is returned.

    Raises
    ------
    ConfigError
        If a column is missing or there twice, a row is ambiguous, or there is none. The
        message continues the name of the file.
    """
    first, *lines = [
        line
        for line in text.splitlines()
        if line.strip(f" {SEPARATORS}") and not line.lstrip().startswith("#")
    ] or [""]
    separator = max(SEPARATORS, key=first.count)
    names, wanted = _cells(first.lower(), separator), heading.split(",")
    if any(names.count(name) != 1 for name in wanted):
        raise ConfigError(
            f'begins with "{first[:40]}": let its first line be "{heading}", and each '
            f'other one such as "{example}"'
        )
    if not lines:
        raise ConfigError(
            f'has nothing below its first line: add lines such as "{example}"'
        )
    while not names[-1]:
        names.pop()
    return [_row(line, separator, names, wanted) for line in lines]


def _row(line: str, separator: str, names: Sequence[str], wanted: Sequence[str]) -> str:
    """Return the wanted cells of a line, without the empty ones at its end."""
    cells = _cells(line, separator)
    named = dict(zip(names, cells, strict=False))
    taken = [named.get(name, "") for name in wanted]
    # 1,500 is one and a half in some countries
    if any(cells[len(names) :]) or any("," in cell for cell in taken):
        raise ConfigError(
            f'has "{line[:40]}": write one value per column, and numbers with a '
            "decimal point and no comma"
        )
    return ",".join(taken).rstrip(",")


def _cells(line: str, separator: str) -> list[str]:
    try:
        cells = next(csv.reader([line.replace(" ", "")], delimiter=separator))
    except csv.Error as error:
        raise ConfigError(f'has "{line[:40]}" ({error}): save it as CSV') from None
    return [cell.strip() for cell in cells]
