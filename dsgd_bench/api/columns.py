"""Column-oriented result tables with units, convertible to pandas and xarray."""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.io import frames
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.export.fields import Record
from dsgd_bench.spec.schema import did_you_mean

if TYPE_CHECKING:
    from xarray import Dataset

NUMBER = int | float

MAX_VALUES_SHOWN = 4
"""Maximum number of distinct values printed per column."""


class ResultTable(Mapping[str, NDArray[Any]]):
    """A mapping of column names to equal-length arrays: ``trials["time_to_target"]``.

    Missing numbers are NaN, and missing strings are empty.

    Parameters
    ----------
    row : str
        Name of the row dimension: ``"point"`` (a configuration) or ``"trial"``.
    records : sequence of Record
        The rows, which must all have the same headings.

    Attributes
    ----------
    units : dict of str to str
        Unit of every column that has one: ``"s"``, ``"byte"``, ``"count"``, or ``"1"``
        for a dimensionless number.
    """

    def __init__(self, row: str, records: Sequence[Record]) -> None:
        self._row = row
        headings = list(records[0]) if records else []
        self._arrays = {
            heading.name: _to_array(
                [record[heading] for record in records], bool(heading.unit)
            )
            for heading in headings
        }
        self.units = {
            heading.name: heading.unit for heading in headings if heading.unit
        }

    def __getitem__(self, name: str) -> NDArray[Any]:
        if name not in self._arrays:
            hint = did_you_mean(name, self._arrays)
            raise KeyError(f"there is no column {name!r}{hint}")
        return self._arrays[name]

    if not TYPE_CHECKING:  # otherwise type checkers would accept misspelled attributes

        def __getattr__(self, name: str) -> object:
            if name.startswith("_"):  # copy and pickle probe uninitialized instances
                raise AttributeError(name)
            raise AttributeError(
                f"use brackets to access a column: {self._row}s[{name!r}]"
                if name in self._arrays
                else f"{self._row}s have no attribute {name}: use a column, such as "
                f"{self._row}s['algorithm'], or table(), to_pandas() or to_xarray()"
            )

    def __iter__(self) -> Iterator[str]:
        return iter(self._arrays)

    def __len__(self) -> int:
        return len(self._arrays)

    def _ipython_key_completions_(self) -> list[str]:
        return list(self)

    def __repr__(self) -> str:
        rows = len(next(iter(self.values()), ()))
        width = max(map(len, map(self._header, self)), default=0)
        lines = [f"<{pluralize(rows, self._row)}, {len(self)} columns>"]
        for name, values in self.items():
            distinct = list(dict.fromkeys(map(_format_value, values.tolist())))
            ellipsis = ["..."] * (len(distinct) > MAX_VALUES_SHOWN)
            shown = ", ".join([*distinct[:MAX_VALUES_SHOWN], *ellipsis])
            lines.append(f"  {self._header(name):{width}}  {shown}")
        return "\n".join(lines)

    def _header(self, name: str) -> str:
        return f"{name} [{self.units[name]}]" if name in self.units else name

    def table(self) -> dict[str, NDArray[Any]]:
        """Return all columns by name, as a dictionary of arrays."""
        return dict(self)

    def to_pandas(self) -> Any:
        """Return a `pandas.DataFrame`; units are in ``frame.attrs["units"]``.

        Raises
        ------
        ConfigError
            If pandas is not installed.
        """
        return frames.to_dataframe(self, self.units)

    def to_xarray(self) -> "Dataset":
        """Return an `xarray.Dataset`, in which every variable has its ``units``.

        Raises
        ------
        ConfigError
            If xarray is not installed.
        """
        variables = {}
        for name, values in self.items():
            attributes = {"units": self.units[name]} if name in self.units else {}
            variables[name] = ((self._row,), values, attributes)
        return frames.to_dataset(variables, {})


def _to_array(values: Sequence[Any], has_unit: bool) -> NDArray[Any]:
    """Return the values as a numeric, boolean or string array.

    If all values are None, the array is numeric (NaN) if `has_unit`, otherwise strings.
    """
    present = [value for value in values if value is not None]
    if present == list(values) and all(isinstance(value, NUMBER) for value in present):
        return np.array(values)
    if all(isinstance(value, NUMBER) for value in present) and (present or has_unit):
        return np.array([np.nan if item is None else item for item in values], float)
    return np.array(["" if value is None else str(value) for value in values])


def _format_value(value: Any) -> str:
    if value != value or value == "":  # noqa: PLR0124 (NaN test)
        return "-"
    return f"{value:.4g}" if isinstance(value, float) else str(value)
