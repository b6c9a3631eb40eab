"""Cleaning of a table: missing cells, unlabeled rows, identifiers and dates.

Integers that are mixed with repeating words, such as 1, 2 and 3+, become categories.
Rows whose class is ``NA`` or ``?`` are unlabeled. A date that is stored as a number is
not recognized, and the arrays of an ``.npz`` file must be complete.
"""

from dataclasses import dataclass, field, replace

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import inflect
from dsgd_bench.io.table_layout import quote
from dsgd_bench.problems.datafiles import column_kinds, columns, notation
from dsgd_bench.problems.datafiles.settings import REDUCED_REVISION, FileSettings
from dsgd_bench.problems.datafiles.table import (
    Column,
    NumberColumn,
    Table,
    TextColumn,
    join_obstacles,
    list_names,
)

MISSING_CLASSES = frozenset(("na", "n/a", "nan", "null", "?", "<na>", "\\n"))
"""Spellings of a missing class in lower case; "none" and "-" are common classes."""


@dataclass
class Repairs:
    """The changes that make a table usable.

    Attributes
    ----------
    left_out : list of (str, str)
        The name of each unused column, and the reason.
    unlabeled_rows : int
        Number of rows that were removed.
    filled, with_blanks, coded : list of str
        Names of the columns with missing numbers, with missing text, and with integers
        among their categories.
    """

    left_out: list[tuple[str, str]] = field(default_factory=list)
    unlabeled_rows: int = 0
    filled: list[str] = field(default_factory=list)
    with_blanks: list[str] = field(default_factory=list)
    coded: list[str] = field(default_factory=list)

    def record(self, stored: Column, parsed: Column, *, is_declared: bool) -> None:
        """Add what a feature needs; `is_declared` if it must be categorical."""
        if isinstance(parsed, NumberColumn):
            if columns.count_missing(parsed):
                self.filled.append(parsed.name)
            return
        if "" in parsed.texts:
            self.with_blanks.append(parsed.name)
        if not is_declared and columns.is_numeric(stored):
            self.coded.append(parsed.name)

    def describe(self) -> str:
        """Return one line on what was done, and how to change it."""
        clauses = []
        if count := self.unlabeled_rows:
            clauses.append(
                f"left out {count:,} {inflect('row', count)} without a label"
            )
        for reason in dict.fromkeys(reason for _, reason in self.left_out):
            names = [name for name, cause in self.left_out if cause == reason]
            clauses.append(f"left out {list_names(names)} ({reason})")
        for names, template in (
            (self.filled, "filled missing numbers in {} with the training mean"),
            (self.with_blanks, "made missing text a category in {}"),
            (self.coded, "read the numbers and words in {} as categories"),
        ):
            if names:
                clauses.append(template.format(list_names(names)))
        return (
            f"{'; '.join(clauses)}. problem.drop leaves a column out, and "
            "problem.categorical keeps its values as categories"
        )


def clean_table(table: Table, settings: FileSettings) -> Table:
    """Return a table of sorted categories and of numbers, which are NaN if missing.

    Raises
    ------
    ConfigError
        With every column that needs the user's decision.
    """
    cleaned, repairs, obstacles = _clean(table, settings)
    if repairs != Repairs():
        ignored = tuple((name, f"ignored, {why}") for name, why in repairs.left_out)
        is_complete = not (repairs.filled or repairs.with_blanks or repairs.coded)
        is_reduced = is_complete and not table.origin.unusable
        origin = replace(
            table.origin,
            revision=REDUCED_REVISION if is_reduced else 0,
            ignored=ignored + table.origin.ignored,
            assumptions=(repairs.describe(), *table.origin.assumptions),
        )
        cleaned = replace(cleaned, origin=origin)
    if obstacles:
        raise join_obstacles(obstacles)
    if not cleaned.features:
        raise ConfigError(f"has no feature left: {repairs.describe()}")
    return cleaned


def _clean(table: Table, settings: FileSettings) -> tuple[Table, Repairs, list[str]]:
    """Return the parsed table, what was done to it, and the errors of its columns."""
    repairs = Repairs(left_out=list(table.origin.unusable))
    obstacles, usable = list(table.origin.obstacles), []
    for column in table.features:
        if reason := _explain_omission(table, column, settings):
            repairs.left_out.append((column.name, reason))
        else:
            usable.append(column)
    table = replace(table, features=usable)

    try:
        is_unlabeled = _find_unlabeled(table, settings)
        repairs.unlabeled_rows = int(is_unlabeled.sum())
        _check_label(table, settings, repairs.unlabeled_rows)
        if 0 < repairs.unlabeled_rows < table.rows:
            table = select_rows(table, np.flatnonzero(~is_unlabeled))
        table = replace(table, label=columns.parse_label(table, settings))
    except ConfigError as error:
        obstacles.insert(0, str(error))

    features = []
    for column in table.features:
        try:
            feature = columns.parse_feature(table, column, settings)
        except ConfigError as error:
            obstacles.append(str(error))
            continue
        if _is_empty(feature):
            repairs.left_out.append((column.name, "empty"))
            continue
        features.append(feature)
        is_declared = column.name in columns.list_categorical(table, settings)
        repairs.record(column, feature, is_declared=is_declared)
    return replace(table, features=features), repairs, obstacles


def _is_empty(column: Column) -> bool:
    if isinstance(column, TextColumn):
        return not any(column.texts)
    return columns.count_missing(column) == len(column.values)


def _explain_omission(table: Table, column: Column, settings: FileSettings) -> str:
    """Return why a column is not a feature; empty if it is one."""
    if column.name in columns.list_categorical(table, settings):
        return ""
    if isinstance(column, NumberColumn):
        is_optional = len(table.features) > 1
        is_identifier = is_optional and column_kinds.is_identifier(column)
        return column_kinds.IDENTIFIERS if is_identifier else ""
    if columns.holds_measurements(column):
        return ""
    if column_kinds.are_dates(column.texts):
        return column_kinds.DATES
    is_absent = np.array([*map(notation.is_absent, column.texts)])
    rows = table.rows - int(is_absent[column.codes].sum())
    is_rare = columns.has_too_many_values(len(column.texts), rows)
    return column_kinds.RARE_TEXT if is_rare else ""


def _find_unlabeled(table: Table, settings: FileSettings) -> NDArray[np.bool_]:
    """Return a mask of the rows whose label is missing."""
    label = table.label
    if table.origin.has_label:  # separate arrays, whose splits must stay as they are
        return np.zeros(table.rows, bool)
    if isinstance(label, NumberColumn):
        return np.asarray(np.isnan(label.values))
    texts = [text.strip() for text in label.texts]
    is_missing = [not text for text in texts]
    if label.name not in columns.list_categorical(table, settings):
        if not columns.has_named_classes(label, settings):
            is_missing = [*map(notation.is_absent, texts)]
        else:
            is_missing = [not x or x.lower() in MISSING_CLASSES for x in texts]
    return np.asarray(np.array(is_missing)[label.codes])


def _check_label(table: Table, settings: FileSettings, unlabeled_rows: int) -> None:
    """Reject a label that is empty, or that is neither named nor the obvious one."""
    name = quote(table.label.name)
    is_doubtful = not settings.label and 2 * unlabeled_rows > table.rows
    if is_doubtful or unlabeled_rows == table.rows:
        raise ConfigError(
            f"has no label in {unlabeled_rows} of the {table.rows} rows of column "
            f"{name}: set problem.label to the column to predict"
        )


def select_rows(table: Table, rows: NDArray[np.intp]) -> Table:
    """Return some rows of a table, without the categories that they lack."""

    def select(column: Column) -> Column:
        if isinstance(column, NumberColumn):
            return NumberColumn(column.name, column.values[rows])
        used, codes = np.unique(column.codes[rows], return_inverse=True)
        texts = [column.texts[code] for code in used.tolist()]
        return TextColumn(column.name, texts, codes.astype(column.codes.dtype))

    locate = table.locate
    return replace(
        table,
        features=[*map(select, table.features)],
        label=select(table.label),
        locate=lambda index: locate(int(rows[index])),
    )


@np.errstate(over="ignore", invalid="ignore")  # the scaling reports an overflow
def fill_missing(column: Column, training_rows: NDArray[np.intp]) -> Column:
    """Return a column with the mean of the training rows for each missing number."""
    if isinstance(column, TextColumn) or not columns.count_missing(column):
        return column
    values = column.values.astype(np.float64)
    is_missing = np.isnan(values)
    known = values[training_rows[~is_missing[training_rows]]]
    if known.size:
        # Relative to one of its values, a constant column stays exactly constant.
        values[is_missing] = known[0] + (known - known[0]).mean()
    else:
        values[:] = 0.0  # the model can learn nothing about the held-out values
    return NumberColumn(column.name, values)
