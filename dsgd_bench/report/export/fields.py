"""The fields of flat records, which CSV files and the Python API are made of."""

from typing import Any, NamedTuple


class FieldHeading(NamedTuple):
    """The name and unit of a record field; text fields have no unit."""

    name: str
    unit: str = ""

    def __str__(self) -> str:
        return f"{self.name} [{self.unit}]" if self.unit else self.name


Record = dict[FieldHeading, Any]
"""One table row, usually a configuration or a run; missing numbers are None."""
