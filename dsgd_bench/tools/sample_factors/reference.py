"""The reference table: sample factors of a small model, widened by their known error.

The table's error is measured wherever a second source has a factor for one of its
entries: the published runs, or the same workload with a larger model.

A factor near 1 is known better than a large one, so each difference in ln k is divided
by the table's ln k, or by ln 1.25 if that is larger. The largest of these ratios is the
relative error e. Both ends of every interval move outward by the factor max(k, 1.25)^e.
"""

import math
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from dsgd_bench.tools.sample_factors import published
from dsgd_bench.tools.sample_factors.efficiency_file import (
    RowScope,
    read_efficiency_file,
)
from dsgd_bench.tools.sample_factors.entries import Entry
from dsgd_bench.tools.sample_factors.factor import Factor, Source
from dsgd_bench.tools.sample_factors.interpolation import is_within
from dsgd_bench.tools.sample_factors.table import FactorTable, built_in_name

SMALLEST_SCALE = math.log(1.25)
"""The error is proportional to ln k, but no smaller than at this ln k."""

UNMEASURED_ERROR = 1.0
"""The relative error of a table that no second source checks."""


class SourceComparison(NamedTuple):
    """The factors that the table and a second source give in the regime of an entry."""

    entry: Entry
    listed: float
    other: float
    source: str

    @property
    def relative_error(self) -> float:
        """The difference in ln k, relative to the table's ln k."""
        return abs(math.log(self.other / self.listed)) / _scale(self.listed)


def _scale(factor: float) -> float:
    return max(abs(math.log(factor)), SMALLEST_SCALE)


def _read_rows(path: Path) -> list[RowScope]:
    return list(read_efficiency_file(path)) if path.exists() else []


class ReferenceTable:
    """The files ``reference*.csv`` of a folder.

    The runs of ``reference-scale.csv`` are shorter, so they count only beyond the
    worker counts of ``reference.csv``.
    """

    def __init__(self, folder: Path) -> None:
        rows, scale, large = (
            _read_rows(folder / f"reference{suffix}.csv")
            for suffix in ("", "-scale", "-large")
        )
        most_workers = max((row.workers for row in rows), default=0)
        rows += [row for row in scale if row.workers > most_workers]
        self.table = FactorTable(rows, Source.REFERENCE)
        self._large = FactorTable(large, Source.REFERENCE)

    @cached_property
    def checks(self) -> list[SourceComparison]:
        """The comparisons of measured entries with the second sources."""
        found = []
        for entry in _measured(self.table, published.ALGORITHM):
            other = published.published_factor(entry.settings, entry.point)
            if isinstance(other, Factor) and entry.point.period >= published.PERIODS[0]:
                found.append(
                    SourceComparison(
                        entry, entry.row.value, other.value, Source.PUBLISHED
                    )
                )
        for kind in sorted(set(filter(None, map(built_in_name, self._large.rows)))):
            for large in _measured(self._large, kind):
                listed = self.table.factor(kind, large.settings, large.point)
                if isinstance(listed, Factor) and self._has_milder(kind, large):
                    found.append(
                        SourceComparison(
                            large, listed.value, large.row.value, "larger model"
                        )
                    )
        return found

    def _has_milder(self, kind: str, large: Entry) -> bool:
        """Return whether the table has more than an upper bound for an entry."""
        return any(
            entry.method == large.method and is_within(entry.point, large.point)
            for entry in _measured(self.table, kind)
        )

    @property
    def relative_error(self) -> float:
        """The largest relative error among the `checks`."""
        errors = (check.relative_error for check in self.checks)
        return max(errors, default=UNMEASURED_ERROR)

    def widen(self, factor: Factor) -> Factor:
        """Return a factor of the table, with the table's error added to its interval.

        A gain over AllReduce-SGD on a small model is no evidence for one on a large
        model, so no number is below 1.
        """
        value = max(factor.value, 1.0)
        error = math.exp(self.relative_error * _scale(value))
        low, high = max(factor.low / error, 1.0), max(factor.high, value) * error
        return replace(factor, value=value, low=low, high=high)

    def lower_bound(self, bound: float) -> float:
        """Return what remains of a lower bound after the table's error; 0 for none."""
        if not 1 < bound < math.inf:  # a small model's divergence proves nothing
            return 0.0
        return max(1.0, bound / math.exp(self.relative_error * _scale(bound)))


def _measured(table: FactorTable, kind: str) -> list[Entry]:
    return [entry for entry in table.entries(kind) if entry.row.status == "measured"]
