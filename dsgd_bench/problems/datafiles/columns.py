"""Interpretation of columns as numbers, categories, classes or regression targets."""

import re
import unicodedata
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.io.table_layout import quote
from dsgd_bench.io.user_numbers import is_error_value, is_missing, is_number
from dsgd_bench.problems.datafiles import notation
from dsgd_bench.problems.datafiles.notation import Notation, missing_value_error
from dsgd_bench.problems.datafiles.settings import FileSettings
from dsgd_bench.problems.datafiles.table import (
    Column,
    NumberColumn,
    Table,
    TextColumn,
    counts_rows,
)

MAX_CATEGORIES = 1000
"""Maximum number of classes, and of distinct values in a column of text."""

FEW_VALUES = 20
"""Up to this many distinct values are always accepted as categories."""

SAMPLE_CELLS = 1000
"""Number of evenly spaced cells that decide whether a column holds numbers."""

CODE = re.compile(r"0\d+")
"""A label with leading zeros, which is a name rather than a number."""


def find_notation(table: Table, settings: FileSettings) -> Notation:
    """Return the notation of numbers that a binary file stores as text.

    Raises
    ------
    ConfigError
        If the decimal mark is ambiguous.
    """
    if settings.decimal != "auto":
        return notation.declared_notation(settings.decimal)
    survey = notation.MarkSurvey()
    for column in (*table.features, table.label):
        forced = column.name in settings.categorical
        if isinstance(column, TextColumn) and not forced and _holds_numbers(column):
            survey.add(column.name, column.texts, partial(_locate, table, column))
    return survey.conclude()


def parse_feature(table: Table, column: Column, settings: FileSettings) -> Column:
    """Return a feature as finite numbers, or as sorted categories.

    Raises
    ------
    ConfigError
        If a cell is missing or invalid, or there are too many categories.
    """
    fix = "add it to problem.drop, or convert it to numbers"
    if column.name in settings.categorical:
        return _declared_categories(table, column)
    if isinstance(column, NumberColumn) or _holds_numbers(column):
        return _numbers(table, column)
    _check_count(column.name, len(column.texts), len(column.codes), fix)
    return _categories(table, column)


def parse_label(table: Table, settings: FileSettings) -> Column:
    """Return the labels as sorted classes, or as numbers for regression.

    Raises
    ------
    ConfigError
        If a cell is missing or invalid, or the number of classes is unusable.
    """
    column, task = table.label, settings.task
    fix = "set problem.label to the column with the classes"
    if column.name in settings.categorical:
        if task == "regression":
            raise ConfigError(
                f"has its regression target in column {quote(column.name)}: remove "
                "that name from problem.categorical"
            )
        return _check_classes(_declared_categories(table, column))
    if isinstance(column, TextColumn) and task != "regression":
        forced = task == "classification" and not all(map(is_number, column.texts))
        if (
            forced
            or any(map(CODE.fullmatch, column.texts))
            or not _holds_numbers(column)
        ):
            _check_count(column.name, len(column.texts), len(column.codes), fix)
            classes = _check_classes(_categories(table, column))
            if task == "auto":
                _check_spellings(table, classes)
            return classes
    return _numeric_label(_numbers(table, column), settings, fix)


def _numeric_label(numbers: NumberColumn, settings: FileSettings, fix: str) -> Column:
    name, task, rows = numbers.name, settings.task, len(numbers.values)
    if not settings.label and task == "auto" and counts_rows(numbers):
        raise ConfigError(
            f"has row numbers in its last column, {quote(name)}: add it to "
            "problem.drop, or set problem.label"
        )
    values = np.unique(numbers.values).astype(np.float64, copy=False)
    if task == "regression" or (task == "auto" and _is_continuous(values, rows)):
        if len(values) == 1:
            raise ConfigError(
                f"has the same target in every row of column {quote(name)}: set "
                "problem.label to another column"
            )
        return numbers
    _check_count(name, len(values), rows, f"{fix}, or problem.task to 'regression'")
    return _check_classes(_numeric_categories(numbers))


def _numeric_categories(column: NumberColumn) -> TextColumn:
    values = np.unique(column.values)
    codes = np.searchsorted(values, column.values).astype(np.int32)
    return TextColumn(column.name, class_names(values.astype(np.float64)), codes)


def _declared_categories(table: Table, column: Column) -> TextColumn:
    """Return a column in ``problem.categorical``, whose values need not repeat."""
    if isinstance(column, NumberColumn):
        column = _numeric_categories(_numbers(table, column))
    if len(column.texts) > MAX_CATEGORIES:
        raise ConfigError(
            f"has {len(column.texts)} distinct values in column {quote(column.name)}, "
            f"and the limit for categories is {MAX_CATEGORIES}: remove it from "
            "problem.categorical"
        )
    return _categories(table, column)


def class_names(values: NDArray[np.float64]) -> list[str]:
    """Return the names of numeric classes, such as "3" for 3.0."""
    return [repr(value + 0.0).removesuffix(".0") for value in values.tolist()]


def _is_continuous(values: NDArray[np.float64], rows: int) -> bool:
    """Return whether sorted, distinct labels are measurements, not class numbers."""
    if (values != np.rint(values)).any():
        return True
    numbered = values[0] in (0, 1) and values[-1] - values[0] == len(values) - 1
    return len(values) > FEW_VALUES and not (numbered and 2 * len(values) <= rows)


def _holds_numbers(column: TextColumn) -> bool:
    codes = column.codes[:: 1 + len(column.codes) // SAMPLE_CELLS]
    cells = [column.texts[code] for code in codes.tolist()]
    if all(map(is_missing, cells)):  # a rare word makes "none" a category
        return all(is_number(text) or is_missing(text) for text in column.texts)
    return notation.holds_numbers(cells)


def _numbers(table: Table, column: Column) -> NumberColumn:
    if isinstance(column, TextColumn):
        column = _convert(table, column)
    finite = np.isfinite(column.values).reshape(len(column.values), -1)
    if finite.all():
        return column
    row, feature = divmod(int(finite.argmin()), finite.shape[1])
    value = column.values[row].flat[feature]
    name = f"{column.name}[{feature}]" if column.values.ndim > 1 else column.name
    if np.isnan(value):
        raise missing_value_error(name, table.locate(row), "NaN")
    raise table.cell_error(name, row, str(value), "is not finite: write a number")


def _convert(table: Table, column: TextColumn) -> NumberColumn:
    """Convert each distinct text once."""
    marks = table.notation or Notation()
    if marks.format.decimal != ",":
        with suppress(ValueError):  # ten times as fast, if all numbers are plain
            values = np.array([*map(float, column.texts)])
            return NumberColumn(column.name, values[column.codes])
    values = marks.convert(column.name, column.texts, partial(_locate, table, column))
    return NumberColumn(column.name, values[column.codes])


def _locate(table: Table, column: TextColumn, code: int) -> str:
    return table.locate(_first_row(column, code))


def _categories(table: Table, column: TextColumn) -> TextColumn:
    texts = [" ".join(unicodedata.normalize("NFC", t).split()) for t in column.texts]
    for code, text in enumerate(column.texts):
        if not text.strip():
            row = _first_row(column, code)
            raise missing_value_error(column.name, table.locate(row))
        if fault := _category_fault(text):
            raise table.cell_error(column.name, _first_row(column, code), text, fault)
    names: Sequence[str] = sorted(set(texts))
    order = np.array([names.index(text) for text in texts], np.int16)
    return replace(column, texts=names, codes=order[column.codes])


def _category_fault(text: str) -> str:
    if "\n" in text:
        return "spans several lines: check its quotes"
    if is_error_value(text):
        return "is a spreadsheet error: fix the cell or delete the row"
    return ""


def _first_row(column: TextColumn, code: int) -> int:
    return int((column.codes == code).argmax())


def _check_count(name: str, distinct: int, rows: int, fix: str) -> None:
    """Reject identifiers, dates and free text, whose values rarely repeat."""
    if distinct > min(MAX_CATEGORIES, max(FEW_VALUES, rows // 2)):
        raise ConfigError(
            f"has {distinct} distinct values in the {rows} rows of column "
            f"{quote(name)}, too many for categories: {fix}"
        )


def _check_spellings(table: Table, column: TextColumn) -> None:
    """Reject classes such as "cat" and "Cat."; single letters may differ in case."""
    spellings: dict[str, str] = {}
    for code in np.argsort(-np.bincount(column.codes), kind="stable").tolist():
        text = column.texts[code]
        key = unicodedata.normalize("NFKC", text).casefold().rstrip(".")
        if len(key) > 1 and spellings.setdefault(key, text) != text:
            raise table.cell_error(
                column.name,
                _first_row(column, code),
                text,
                f"resembles the class {quote(spellings[key])}: use one spelling, or "
                "set problem.task = 'classification' to keep both",
            )


def _check_classes(column: TextColumn) -> TextColumn:
    if len(column.texts) < 2:
        raise ConfigError(
            f"has only one class, {quote(column.texts[0])}, in column "
            f"{quote(column.name)}: add samples of another class, or set problem.label"
        )
    return column
