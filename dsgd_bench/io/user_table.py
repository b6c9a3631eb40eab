"""Parser for user-supplied tables in CSV and similar text formats.

Error messages are phrased to be appended to the file name or to the quoted cell.
"""

import csv
import math
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.io.user_numbers import (
    ERROR_VALUES,
    Notation,
    is_error_value,
    is_number,
)

SEPARATORS = ",;\t"
"""Cell separators other than runs of spaces."""

TITLE_LINES = 50
"""Number of leading lines, excluding comments, that are searched for the header."""

CELL_LINES = 20
"""Maximum number of lines that a quoted cell may span."""

SHOWN = 40
"""Maximum number of characters of a line or cell quoted in an error message."""


@dataclass(frozen=True)
class Column:
    """A column of a table.

    Attributes
    ----------
    names : tuple of str
        Header names in lower case, the preferred one first.
    kind : str
        A ``label`` is a name, an integer or a range of integers.
    least, most : float
        The range of a number. An optional column may also hold 0.
    expected : str
        Description of the valid values, for error messages.
    optional : bool
        Whether cells, or the whole column, may be missing.
    """

    names: tuple[str, ...]
    kind: Literal["number", "integer", "label"] = "number"
    least: float = 0.0
    most: float = math.inf
    expected: str = "a number that is not negative"
    optional: bool = False

    def number(self, text: str) -> float:
        """Return the value of a cell in Python's notation.

        Raises
        ------
        ValueError
            If the value is invalid. The message is meant to follow the quoted cell.
        """
        value = float(text.replace(" ", ""))
        inside = self.least <= value <= self.most or (self.optional and value == 0)
        if not (inside and math.isfinite(value)):
            raise ValueError(f"is out of range: write {self.expected}")
        if self.kind != "number" and not value.is_integer():
            raise ValueError(f"is not an integer: write {self.expected}")
        return value


@dataclass(frozen=True)
class Layout:
    """The columns of one kind of table, and an example row for messages."""

    columns: tuple[Column, ...]
    example: str

    @property
    def header(self) -> str:
        """The preferred header line."""
        return ",".join(column.names[0] for column in self.columns)


class Record(NamedTuple):
    """A data row: its line number, its text, and its cells in the layout's order."""

    line: int
    text: str
    cells: list[str]


class Header(NamedTuple):
    """A header: the index of its line, its separator, and its names in lower case."""

    at: int
    separator: str
    names: list[str]


def read(path: Path, layout: Layout) -> list[str]:
    """Return the rows of a table file as comma-separated cells in Python's notation.

    Raises
    ------
    ConfigError
        If the file cannot be read, a column is missing, or a cell is invalid.
    """
    return _rows(user_text.read_export(path), layout)


def rows(text: str, heading: str, example: str) -> list[str]:
    """Return the columns named in `heading`, as `read` does, without range checks.

    Raises
    ------
    ConfigError
        If a column is missing, or a cell is invalid.
    """
    names = heading.split(",")
    columns = (
        Column((name,), "label")
        if name in ("from", "to")
        else Column((name,), optional="from" in names)
        for name in names
    )
    return _rows(text, Layout(tuple(columns), example))


def _rows(text: str, layout: Layout) -> list[str]:
    lines = text.splitlines()
    header = find_header(lines, layout)
    if header is None:
        raise _missing_header(lines, layout)
    found = records(lines, header, layout)
    if not found:
        raise ConfigError(
            f'has no rows below its header: add lines such as "{layout.example}"'
        )
    return [",".join(record.cells).rstrip(",") for record in normalize(found, layout)]


def split(line: str, separator: str) -> list[str]:
    """Return the stripped cells of a line; the separator " " is any white space.

    Raises
    ------
    ConfigError
        If the `csv` module rejects the line.
    """
    if separator == " ":
        line = " ".join(line.split())
    try:
        cells = next(csv.reader([line], delimiter=separator, skipinitialspace=True))
    except csv.Error as error:
        raise ConfigError(f'has "{line[:SHOWN]}" ({error}): save it as CSV') from None
    return [cell.strip() for cell in cells]


def is_blank(line: str) -> bool:
    """Return whether a line has only empty cells, or is a Markdown code fence."""
    return not line.strip(f' \xa0"{SEPARATORS}') or line.startswith("```")


def is_comment(line: str, separator: str) -> bool:
    """Return whether a line begins with ``#`` and not with a spreadsheet error."""
    if not line.lstrip().startswith("#"):
        return False
    if separator == " " and "\t" in line:
        separator = "\t"
    first, *others = (cell.strip() for cell in line.strip().split(separator))
    if first in ERROR_VALUES:
        return False
    # "####" and "#NOTE!" also begin comments, but a row has separators and a number.
    is_row = separator != " " and any(is_number(cell.strip('"')) for cell in others)
    return not (is_row and is_error_value(first))


def find_header(lines: Sequence[str], layout: Layout) -> Header | None:
    """Return the header below any title rows, or else the one in a leading comment."""
    commented, seen = None, 0
    for at, line in enumerate(lines):
        if is_blank(line):
            continue
        if not line.lstrip().startswith("#"):
            if header := _as_header(at, line, layout):
                return header
            seen += 1
            if seen == TITLE_LINES:
                break
        elif not seen:  # numpy.savetxt writes its header as a comment
            commented = _as_header(at, line.lstrip("# "), layout) or commented
    return commented


def _as_header(at: int, line: str, layout: Layout) -> Header | None:
    for separator in (*sorted(SEPARATORS, key=line.count, reverse=True), " "):
        names = [name.replace(" ", "") for name in split(line.lower(), separator)]
        places = list(zip(layout.columns, _places(names, layout), strict=True))
        if all(place is not None or column.optional for column, place in places):
            known = sum(place is not None for _, place in places)
            # A title such as "cables from A to B" also matches if split at spaces.
            if known > 1 and (separator != " " or _names_only(names, layout)):
                while not names[-1]:
                    names.pop()
                return Header(at, separator, names)
    return None


def _names_only(names: Sequence[str], layout: Layout) -> bool:
    places = _places(names, layout)
    return None not in places or len(names) == len(places) - places.count(None)


def _places(names: Sequence[str], layout: Layout) -> list[int | None]:
    """Return the index of each column of the layout; None for a missing one."""
    return [
        next((names.index(name) for name in column.names if name in names), None)
        for column in layout.columns
    ]


def _missing_header(lines: Sequence[str], layout: Layout) -> ConfigError:
    content = (line for line in lines if not (is_blank(line) or is_comment(line, ",")))
    first = next(content, "")
    fix = (
        f'make "{layout.header}" the first line, followed by rows such as '
        f'"{layout.example}"'
    )
    if not first:
        return ConfigError(f"is empty: {fix}")
    text = "\n".join(lines[:TITLE_LINES]).lower()
    required = [column.names for column in layout.columns if not column.optional]
    absent = [names[0] for names in required if not any(n in text for n in names)]
    cause = f"no column {absent[0]}" if 0 < len(absent) < len(required) else "no header"
    return ConfigError(f'begins with "{first[:SHOWN]}" and has {cause}: {fix}')


def records(lines: Sequence[str], header: Header, layout: Layout) -> list[Record]:
    """Return the data rows below a header, with their cells as they are written.

    Raises
    ------
    ConfigError
        If data would be lost, or it is unclear which column a value belongs to.
    """
    places = _places(header.names, layout)
    _check_header(lines, header, places)
    needed = 1 + max(place for place in places if place is not None)
    found = list(_split_rows(lines, header, needed))
    if _has_row_names(found, header):
        found = [record._replace(cells=record.cells[1:]) for record in found]
    if found and None in places:
        _check_unused(found, header, places, layout.columns[places.index(None)])
    selected = []
    for line, text, cells in found:
        if any(cells[len(header.names) :]):
            raise ConfigError(
                f'has "{text[:SHOWN]}" at line {line}, with more cells than the '
                "header: write one value per column, and numbers with a decimal point"
            )
        padded = cells + [""] * (needed - len(cells))
        taken = ["" if place is None else padded[place] for place in places]
        selected.append(Record(line, text, taken))
    return selected


def _check_header(
    lines: Sequence[str], header: Header, places: Sequence[int | None]
) -> None:
    for name in (header.names[place] for place in places if place is not None):
        if header.names.count(name) > 1:
            raise ConfigError(
                f"has two columns named {name} at line {header.at + 1}: remove one"
            )
    for number, line in enumerate(lines[: header.at], start=1):
        if not is_comment(line, header.separator):
            cells = [cell for cell in split(line, header.separator) if cell]
            if len(cells) > 1 and (is_number(cells[0]) and is_number(cells[-1])):
                raise ConfigError(
                    f'has the data "{line[:SHOWN]}" at line {number}, above its '
                    f"header at line {header.at + 1}: move the header to the top"
                )


def _check_unused(
    found: Sequence[Record],
    header: Header,
    places: Sequence[int | None],
    missing: Column,
) -> None:
    """Reject a column of numbers that may be the missing optional column."""
    for place, name in enumerate(header.names):
        if place in places or not name or name.startswith("unnamed:"):
            continue
        if missing.names[0] in name or any(
            is_number(cell) for row in found for cell in row.cells[place : place + 1]
        ):
            raise ConfigError(
                f'has a column "{name[:SHOWN]}" at line {header.at + 1} and no column '
                f"{missing.names[0]}: rename it if it holds {missing.expected}, or "
                "remove it"
            )


def _split_rows(lines: Sequence[str], header: Header, needed: int) -> Iterator[Record]:
    """Yield rows, but not comments or the repeated header of an appended file."""
    separator, at = header.separator, header.at + 1
    while at < len(lines):
        line, span = lines[at], 1
        if not (is_blank(line) or is_comment(line, separator)):
            if line.count('"') % 2:
                span = _span(lines[at : at + CELL_LINES], separator, needed)
            cells = split(" ".join(lines[at : at + span]), separator)
            if [cell.lower() for cell in cells[:needed]] != header.names[:needed]:
                yield Record(at + 1, line, cells)
        at += span


def _span(lines: Sequence[str], separator: str, needed: int) -> int:
    """Return the number of lines of a row with an open quote; 1 for a stray quote."""
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=True)
    try:
        next(reader)
    except csv.Error:
        return 1
    own = lines[: reader.line_num]
    complete = sum(len(split(line, separator)) >= needed for line in own)
    return 1 if complete > 1 else len(own)


def _has_row_names(found: Sequence[Record], header: Header) -> bool:
    """Return whether rows begin with a name that has no header, as in R's tables."""
    if not all(len(row.cells) == len(header.names) + 1 for row in found):
        return False
    if not any(row.cells[-1] for row in found):
        return False
    if all(row.text.startswith('"') and not row.text.endswith('"') for row in found):
        return True
    names = [row.cells[0] for row in found]
    counted = [str(number) for number in range(len(found) + 1)]
    numbered = len(found) > 1 and names in (counted[1:], counted[:-1])
    return numbered and header.separator != ","


def normalize(found: Sequence[Record], layout: Layout) -> Iterator[Record]:
    """Yield rows with checked cells in Python's notation.

    A number that is already in this notation keeps its spelling, because the text of a
    row is part of the trial id.

    Raises
    ------
    ConfigError
        If a cell is invalid or ambiguous.
    """
    numeric = [k for k, column in enumerate(layout.columns) if column.kind != "label"]
    notation = Notation.infer(row.cells[k] for row in found for k in numeric)
    for line, text, cells in found:
        plain = []
        for column, cell in zip(layout.columns, cells, strict=True):
            try:
                plain.append(_plain(cell, column, notation))
            except ValueError as error:
                value = f'"{cell[:SHOWN]}"' if cell else "a cell"
                raise ConfigError(
                    f"has {value} at line {line} in column {column.names[0]}, which "
                    f"{error}"
                ) from None
        yield Record(line, text, plain)


def _plain(cell: str, column: Column, notation: Notation) -> str:
    if column.optional and cell in ("", "NA"):  # NA is R's empty cell
        return ""
    if not cell:
        raise ValueError(f"is empty: write {column.expected}, or delete the row")
    if column.kind == "label" and not (is_number(cell) or is_error_value(cell)):
        return label(cell)
    text = cell if cell.isdecimal() else notation.plain(cell)
    value = column.number(text)
    if column.kind != "number":
        return text if text.isascii() and text.isdecimal() else str(int(value))
    return repr(abs(value)) if text.strip("0123456789.e+") else text


def label(cell: str) -> str:
    """Return a name that begins with a letter, or a range such as "0-15".

    Raises
    ------
    ValueError
        If the cell is neither. The message is meant to follow the quoted cell.
    """
    text = unicodedata.normalize("NFC", cell).replace(" ", "").replace("\xa0", "")
    first, _, last = text.replace("\N{EN DASH}", "-").partition("-")
    if first.isdecimal() and last.isdecimal():
        return f"{first}-{last}"
    if text[:1].isdecimal():
        raise ValueError(
            "is not an integer or a range such as 0-15: begin a name with a letter, "
            "and format the column as text if a spreadsheet turns ranges into dates"
        )
    if "\ufffd" in text:
        raise ValueError("is in an unknown encoding: save the file as UTF-8")
    if not (text[:1].isalpha() and text.isprintable()) or "," in text:
        raise ValueError(
            "is not a name: begin it with a letter, and leave out commas and control "
            "characters"
        )
    return text
