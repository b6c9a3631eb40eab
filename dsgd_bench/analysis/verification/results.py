"""Result records and comparison helpers for the validity checks of a trial."""

from dataclasses import dataclass
from math import isclose

ROUNDING = 1e-11
"""Relative tolerance for sums that differ only in summation order. Byte counts need it
because they are not integers when a small model is scaled to represent a large one."""


@dataclass(frozen=True)
class Check:
    """Result of one validity check.

    Attributes
    ----------
    name : str
        Name of the checked property.
    passed : bool
        Whether the property holds.
    found, expected : str
        The value in the trace, with its unit, and the expected value.
    why : str
        Reason why the property must hold for this trial.
    """

    name: str
    passed: bool
    found: str
    expected: str
    why: str


@dataclass(frozen=True)
class Verification:
    """All checks of one trial.

    Attributes
    ----------
    trial_id, label : str
        Id and description of the trial.
    checks : tuple of Check
        Results of the checks that apply to the trial.
    """

    trial_id: str
    label: str
    checks: tuple[Check, ...]

    @property
    def failed(self) -> tuple[Check, ...]:
        """The checks that failed."""
        return tuple(check for check in self.checks if not check.passed)


def equal(name: str, found: float, expected: float, unit: str, why: str) -> Check:
    """Check that a number equals the expected value, up to summation rounding."""
    told = f"{found:.12g} {unit}"
    same = isclose(found, expected, rel_tol=ROUNDING)
    return Check(name, same, told, f"{expected:.12g}", why)


def at_most(name: str, found: float, high: float, unit: str, why: str) -> Check:
    """Check that a number does not exceed an upper limit."""
    return Check(
        name, bool(found <= high), f"{found:.4g} {unit}", f"<= {high:.4g}", why
    )


def at_least(name: str, found: float, low: float, unit: str, why: str) -> Check:
    """Check that a number is not below a lower limit."""
    return Check(name, bool(found >= low), f"{found:.4g} {unit}", f">= {low:.4g}", why)
