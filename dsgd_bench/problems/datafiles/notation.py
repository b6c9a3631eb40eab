"""The decimal mark of a data file, and the conversion of its cells to numbers."""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.io.table_layout import quote
from dsgd_bench.io.user_numbers import (
    AMBIGUOUS,
    DAY_AND_MONTH,
    NumberFormat,
    is_error_value,
    is_missing,
    is_number,
)

AMOUNT = re.compile(
    r"[-+(]?(?:[$€£¥₹]|CHF|EUR|USD|Rs\.?)\s?-?\d[\d.,'\u2019\s]*\)?"
    r"|[-+]?[\d.,][\d.,'\u2019\s]*(?:[%$€£¥₹]|CHF|EUR|USD)"
    r"|\([\d.,]+\)|[\d.,]+[.,]\d+-"
)
"""A percentage or an amount of money, which must not be mistaken for a category."""

PLACEHOLDER = re.compile(r"[-.]+|\\N")
"""A missing value as SAS, Stata, SQL dumps and statistical offices write it."""

EMBEDDED_NUMBER = re.compile(r"[-+]?\d+(?:[.,]\d+)*(?:[eEdD][-+]?\d+)?")
"""A number within other text, also with Fortran's exponent."""

FEW_VALUES = 20
"""Up to this many distinct values are always accepted as categories."""

MARK_NAMES = {".": "point", ",": "comma"}

Locate = Callable[[int], str]
"""Describes the position in the file of the cell with a given index."""


def is_absent(cell: str) -> bool:
    """Return whether a cell would be a missing value in a column of numbers."""
    return not cell.strip() or is_missing(cell) or bool(PLACEHOLDER.fullmatch(cell))


def holds_numbers(cells: Sequence[str]) -> bool:
    """Return whether cells are measurements, even if some are missing or faulty.

    They are if half of them are numbers, or if a few words such as "n.a." are
    outnumbered by the distinct numbers, some of which have a fraction.
    """
    present = [cell for cell in cells if not is_absent(cell)]
    numbers = {c for c in set(present) if is_number(c) or AMOUNT.fullmatch(c)}
    if 2 * sum(cell in numbers for cell in present) >= len(present):
        return True
    if _have_fractions(numbers) and 3 * len(numbers) > 2 * len(set(present)):
        return True
    return _have_one_unit(set(present) - numbers)


def _have_fractions(numbers: Iterable[str]) -> bool:
    return any(mark in cell for cell in numbers for mark in MARK_NAMES)


def _have_one_unit(texts: set[str]) -> bool:
    """Return whether many texts differ only in a measurement, as "61.5 kg" does."""
    frames = {tuple(EMBEDDED_NUMBER.split(text)) for text in texts}
    if len(texts) <= FEW_VALUES or len(frames) > 1:
        return False
    before, *after = frames.pop()
    numbers = (number for text in texts for number in EMBEDDED_NUMBER.findall(text))
    return len(after) == 1 and (not before or _have_fractions(numbers))


@dataclass
class Notation:
    """The notation of the numbers of one file.

    Attributes
    ----------
    format : NumberFormat
        The decimal mark, and whether the other mark is known to separate thousands.
    assumption : str
        The first number whose mark was taken for the decimal mark without evidence.
    """

    format: NumberFormat = NumberFormat()  # noqa: RUF009 (immutable)
    assumption: str = ""

    def convert(
        self, name: str, texts: Sequence[str], locate: Locate, *, is_label: bool
    ) -> NDArray[np.float64]:
        """Return the values of distinct cells of the column `name`; NaN if missing.

        Raises
        ------
        ConfigError
            If a cell is not a number, or is ambiguous.
        """
        number_format = self._column_format(texts)
        values = np.full(len(texts), np.nan)
        for index, text in enumerate(texts):
            if is_absent(text):
                continue
            if "_" in text:  # `float` would read the age group 18_24 as 1824
                raise self._error(name, text, locate(index), is_label=is_label)
            try:
                values[index] = float(number_format.normalize(text))
            except ValueError:
                raise self._error(
                    name, text, locate(index), is_label=is_label
                ) from None
        return values

    def _column_format(self, texts: Sequence[str]) -> NumberFormat:
        """Accept ``1.250`` beside decimal commas if its column is written that way."""
        known = self.format
        if known.grouped or self.assumption or not known.decimal:
            return known
        texts = [text for text in texts if not is_absent(text)]
        shown = NumberFormat.infer(texts)
        plain = (text.lstrip("-+") for text in texts if not AMBIGUOUS.fullmatch(text))
        integers = all(len(text) <= 3 and text.isdecimal() for text in plain)
        integers = integers and not any(known.decimal in text for text in texts)
        proven = shown.grouped and shown.decimal == known.decimal
        return replace(known, grouped=proven or integers)

    def _error(
        self, name: str, text: str, position: str, *, is_label: bool
    ) -> ConfigError:
        decimal = self.format.decimal
        if AMBIGUOUS.fullmatch(text):
            return ambiguous_number_error(name, text, position)
        if is_error_value(text):
            fault = "is a spreadsheet error: fix the cell or delete the row"
        elif is_number(text) and decimal and "_" not in text:
            fault = (
                f"does not have the decimal {MARK_NAMES[decimal]} of the file: write "
                "all numbers with one decimal mark, or correct problem.decimal"
            )
        else:
            other = ", or set problem.label" if is_label else " or problem.drop"
            fault = (
                "is not a finite number: write a number without a unit, or add the "
                f"column to problem.categorical{other}"
            )
        return ConfigError(
            f"has {quote(text)} at {position} in column {quote(name)}, which {fault}"
        )


def ambiguous_number_error(name: str, text: str, position: str) -> ConfigError:
    """Return the error for a number such as ``1.250``."""
    mark, other = (".", ",") if "." in text else (",", ".")
    return ConfigError(
        f"has {quote(text)} at {position} in column {quote(name)}, which is ambiguous: "
        f'set problem.decimal = "{mark}" if it is {float(text.replace(",", ".")):g}, '
        f'or "{other}" if the {MARK_NAMES[mark]} separates thousands '
        f"({text.replace(mark, '')})"
    )


class MarkSurvey:
    """The search for a cell that shows the decimal mark of a file.

    Only ``1.250`` and the like can be read in two ways. If all marks are of that kind,
    the point is decimal between commas or spaces, as programs write it. With other
    separators, a mark is taken as decimal only if no such column also has integers: the
    other reading then differs by a factor of 1000, which standardization removes. A
    comma also needs semicolons.
    """

    def __init__(self, separator: str = "") -> None:
        self._separator = separator
        self._padded: dict[str, tuple[str, str]] = {}
        self._with_fractions: set[str] = set()
        self._may_be_dates = True
        self._ambiguous: dict[str, tuple[str, str]] = {}
        self._with_integers: set[str] = set()
        self.format = NumberFormat()

    def add(self, name: str, texts: Iterable[str], locate: Locate) -> None:
        """Examine distinct cells of a column of numbers."""
        for index, text in enumerate(texts):
            if AMBIGUOUS.fullmatch(text):
                if name not in self._ambiguous:
                    self._ambiguous[name] = text, locate(index)
                if name not in self._padded and "." in text and text.endswith("0"):
                    self._padded[name] = text, locate(index)
            elif text.lstrip("-+").isdecimal():
                self._with_integers.add(name)
            elif not (self.format.grouped or is_absent(text)):
                self._with_fractions.add(name)
                self._may_be_dates &= bool(DAY_AND_MONTH.fullmatch(text))
                shown = NumberFormat.infer([text])
                if self.format.decimal in ("", shown.decimal):
                    self.format = shown

    def conclude(self) -> Notation:
        """Return the notation, or raise `ConfigError` if it is ambiguous."""
        is_plain = self._separator in (",", " ")
        if self._ambiguous and not self.format.decimal:
            first, _ = next(iter(self._ambiguous.values()))
            mark = "," if "," in first and self._separator == ";" else "."
            for name, (text, position) in self._ambiguous.items():
                if mark not in text or (name in self._with_integers and not is_plain):
                    raise ambiguous_number_error(name, text, position)
            assumed = NumberFormat(",") if mark == "," else self.format
            return Notation(assumed, assumption=first)
        if self.format == NumberFormat(".") and self._may_be_dates and not is_plain:
            # A program that writes 980 would write 1.25, and not 1.250.
            for name, cell in self._padded.items():
                if name in self._with_integers - self._with_fractions:
                    raise ambiguous_number_error(name, *cell)
        return Notation(self.format)


def declared_notation(decimal: str) -> Notation:
    """Return the notation for a value of ``problem.decimal`` other than "auto"."""
    return Notation(NumberFormat(decimal, grouped=True))
