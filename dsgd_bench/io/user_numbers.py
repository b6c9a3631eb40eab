"""Numbers in table cells: decimal commas, digit grouping and spreadsheet errors."""

import math
import re
from collections.abc import Iterable
from dataclasses import dataclass

ERROR_VALUES = frozenset(
    "#N/A #DIV/0! #VALUE! #REF! #NAME? #NUM! #NULL! #SPILL! #CALC! #ERROR! "  # noqa: SIM905
    "#GETTING_DATA #NV #N/D #N/B #N/V #I/T #YOK #HIÁNYZIK #NENÍ_K_DISPOZICI "
    "#NEDOSTUPNÝ #Н/Д #Δ/Υ #WERT! #BEZUG! #ZAHL! #VALEUR! #NOM? #NOMBRE!".split()  # noqa: RUF001
)
"""Spreadsheet error values that are recognized wherever they occur."""

MISSING_VALUES = frozenset(("", "na", "n/a", "nan", "null", "none", "?", "-", "<na>"))
"""Spellings of a missing number, in lower case."""

AMBIGUOUS = re.compile(r"[-+]?[1-9][0-9]{0,2}[.,][0-9]{3}")
"""A number whose only mark may be a decimal mark or a thousands separator."""

DAY_AND_MONTH = re.compile(r"(?:0?[1-9]|[12][0-9]|3[01])\.(?:0[1-9]|1[0-2])")
"""A number that may be a date, whose point is then no evidence of the decimal mark."""

SPREADSHEET_SEPARATORS = (";", "\t")
"""Cell separators that spreadsheets use where the decimal mark is a comma."""

_SEPARATOR_TRANSLATION = str.maketrans(
    dict.fromkeys("\xa0\u2009\u202f\u2019\u066c'", " ")
    | {"\u066b": ".", "\uff0e": ".", "\N{MINUS SIGN}": "-"}
)
"""Thousands separators that are never a decimal mark, other points and signs."""


def is_error_value(cell: str) -> bool:
    """Return whether a cell looks like a spreadsheet error, in any language."""
    if cell in ERROR_VALUES or (len(cell) > 2 and not cell.strip("#")):
        return True
    upper_case = cell.startswith("#") and cell.isupper() and " " not in cell
    return upper_case and cell.endswith(("!", "?"))


def is_number(cell: str) -> bool:
    """Return whether a cell is a number with either decimal mark."""
    return any(_without_grouping(cell, decimal) for decimal in ".,")


def is_missing(cell: str) -> bool:
    """Return whether a cell is one of the spellings of a missing number."""
    return cell.lower() in MISSING_VALUES


def to_float(cell: str) -> float:
    """Return the value of a number with either decimal mark, preferring the point."""
    return float(_without_grouping(cell, ".") or _without_grouping(cell, ","))


@dataclass(frozen=True)
class NumberFormat:
    """The number format of one file.

    Attributes
    ----------
    decimal : str
        The decimal mark; empty if no cell determines it.
    grouped : bool
        Whether the other mark is known to separate thousands.
    assumes_point : bool
        Whether a point is the decimal mark if no cell determines the mark.
    """

    decimal: str = ""
    grouped: bool = False
    assumes_point: bool = True

    @classmethod
    def infer(cls, cells: Iterable[str], separator: str = ",") -> "NumberFormat":
        """Return the notation that the first unambiguous cells of a table show."""
        decimal, grouped = "", False
        for cell in cells:
            if "," not in cell and "." not in cell:
                continue
            marks = [mark for mark in ".," if _without_grouping(cell, mark)]
            if len(marks) == 1 and decimal in ("", marks[0]):
                decimal = marks[0]
                grouped = grouped or _other_mark(decimal) in cell
        return cls(decimal, grouped, separator not in SPREADSHEET_SEPARATORS)

    def normalize(self, cell: str) -> str:
        """Return a cell as the text of a finite number that `float` can parse.

        Raises
        ------
        ValueError
            If it is not a number or is ambiguous. The message is appended to the cell.
        """
        decimal = self.decimal or "."
        text = _without_grouping(cell, decimal)
        if not (self.decimal or self.assumes_point) and AMBIGUOUS.fullmatch(cell):
            text = cell.replace(".", "").replace(",", "")
            raise ValueError(f"is ambiguous: write {text} or {int(text) / 1000:.4f}")
        if text and (self.grouped or _other_mark(decimal) not in cell):
            return text
        if text:
            fraction = float(_without_grouping(cell, _other_mark(decimal)) or "nan")
            raise ValueError(f"is ambiguous: write {text} or {fraction:.4f}")
        if is_number(cell):
            raise ValueError(
                "has a different decimal mark from other numbers in the file: write "
                "all numbers with a decimal point"
            )
        if is_error_value(cell):
            raise ValueError("is a spreadsheet error: fix the cell or delete the row")
        raise ValueError("is not a finite number: write a number without a unit")


def _other_mark(mark: str) -> str:
    return "," if mark == "." else "."


def _without_grouping(cell: str, decimal: str) -> str:
    """Return a cell with a decimal point and no grouping; "" if it is not a number."""
    whole, mark, fraction = cell.translate(_SEPARATOR_TRANSLATION).partition(decimal)
    if _other_mark(decimal) in whole and " " in whole:  # two kinds of grouping
        return ""
    first, *groups = whole.replace(_other_mark(decimal), " ").split() or [""]
    if _other_mark(decimal) in whole or (groups and groups[0].isdecimal()):
        digits = first[1:] if first.startswith(("-", "+")) else first
        leading = digits.isdecimal() and len(digits) <= 3 and int(digits) > 0
        # Indian grouping has two digits in all groups but the last.
        sizes = groups and len(groups[-1]) == 3 and {*map(len, groups)} <= {2, 3}
        if not (leading and sizes and "".join(groups).isdecimal()):
            return ""
    text = "".join([first, *groups, "." * bool(mark), fraction.strip()])
    try:
        return text if math.isfinite(float(text)) else ""
    except ValueError:
        return ""
