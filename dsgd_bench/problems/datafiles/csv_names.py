"""The names of the columns of a CSV file, and which of them hold no data."""

import re
import unicodedata

from dsgd_bench.io.table_layout import TableLayout, has_row_names
from dsgd_bench.io.user_numbers import is_number
from dsgd_bench.problems.datafiles.table import default_names

UNNAMED = re.compile(r"Unnamed: \d+(\.\d+)?")
"""Name that pandas gives to a column without a name when it reads a file."""


def column_names(layout: TableLayout) -> list[str]:
    """Return the name of each column; "" for a leading index or an empty column."""
    header, body = layout.header, layout.sample
    width = len(header or body[0].cells)
    names = [unicodedata.normalize("NFC", name) for name in header]
    if header and all(len(row.cells) == width + 1 for row in body):
        quoted = all(row.text.startswith('"') for row in body)
        if not any(row.cells[-1] for row in body):
            names.append("")
        elif has_row_names([row.cells[0] for row in body], quoted=quoted):
            names.insert(0, "")
    defaults = default_names(max(width, len(names)))
    names = names or [""] * width
    for k, name in enumerate(names):
        if UNNAMED.fullmatch(name) and not any(names[:k]):
            names[k] = ""
        elif not name and (k or not header):
            used = any(cell for row in body for cell in row.cells[k : k + 1])
            names[k] = defaults[k] if used else ""
    return names


def is_header_distinct(layout: TableLayout) -> bool:
    """Return whether a row that equals the header cannot be a sample.

    Such rows are the headers of concatenated files.
    """
    rows = [row.cells for row in layout.sample if row.cells != layout.header]
    copies = len(layout.sample) - len(rows)
    for k, name in enumerate(layout.header):
        column = [row[k] for row in rows if k < len(row)]
        if not column or name in column or (copies > 1 and not is_number(column[0])):
            continue
        if not is_number(name) or not all(c.lstrip("-").isdecimal() for c in column):
            return True
    return False
