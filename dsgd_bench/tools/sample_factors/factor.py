"""A sample factor with its interval and source, or the reason why there is none."""

from dataclasses import dataclass
from enum import StrEnum


class Source(StrEnum):
    """The sources of sample factors, in the order in which they are consulted."""

    EXACT = "exact"
    USER_FILE = "your file"
    LAW = "benchmark's law"
    PUBLISHED = "published runs"
    REFERENCE = "reference table"


@dataclass(frozen=True)
class Factor:
    """A sample factor that evidence supports.

    Attributes
    ----------
    value, low, high : float
        The factor and its interval: 0 < `low` <= `value` <= `high` < infinity.
    description : str
        One clause that names the entries used, and any interpolation.
    is_bound : bool
        Whether `value` is an upper bound and not an estimate, as from a harsher regime.
    cautious : float or None
        The value by which to choose among plans, if that is not `high`.
    """

    value: float
    low: float
    high: float
    source: Source
    description: str
    is_bound: bool = False
    cautious: float | None = None


@dataclass(frozen=True)
class Unknown:
    """The absence of a sample factor.

    Attributes
    ----------
    reason : str
        One clause, such as "measured up to 12-fold compression, here 1,400-fold".
    at_least : float
        A measured lower bound of the factor: infinite after a divergence, 0 if there
        is none. An algorithm whose break-even factor is below it cannot win.
    milder : float
        The highest factor that was measured in a milder regime; 0 if there is none.
    """

    reason: str
    at_least: float = 0.0
    milder: float = 0.0
