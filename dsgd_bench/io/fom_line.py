"""The format of figure-of-merit (FOM) lines, shared by reports and benchmarks."""

from typing import NamedTuple


class FigureOfMerit(NamedTuple):
    """The content of one FOM line."""

    name: str
    value: float
    unit: str


def format_fom(name: str, value: float, unit: str, *, digits: int = 6) -> str:
    """Return ``FOM <name> <value> <unit>``, with `digits` significant digits.

    `name` and `unit` must not contain spaces.
    """
    return f"FOM {name} {value:.{digits}g} {unit}"
