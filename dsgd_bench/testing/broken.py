"""Contract violations: `ContractError` and the assertions that raise it."""

import traceback
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.errors import DsgdError


@dataclass(eq=False)
class ContractError(DsgdError):
    """An algorithm violates a contract.

    Attributes
    ----------
    what : str
        The quantity that was checked, or a description of the failure.
    expected, came : str
        Expected and actual value; empty if `what` is the complete message.
    difference : float
        Largest absolute difference, for numeric comparisons.
    rank, step : int, optional
        Where the violation first occurred; None if it concerns all ranks or all steps.
    """

    what: str
    expected: str = ""
    came: str = ""
    difference: float = 0.0
    rank: int | None = None
    step: int | None = None

    def __str__(self) -> str:
        said = self.what
        if self.expected:
            said += f" is {self.came}, expected {self.expected}"
        if self.difference:
            said += f", off by {self.difference:.3g}"
        return f"{self.where}: {said}" if self.where else said

    @property
    def where(self) -> str:
        """The rank and step of the violation, as text."""
        rank = "" if self.rank is None else f"rank {self.rank}"
        step = "" if self.step is None else f"step {self.step}"
        return ", ".join(part for part in (rank, step) if part)

    def __reduce__(self) -> tuple[type, tuple[object, ...]]:
        """Support pickling, so that ranks can send the error to each other."""
        fields = self.what, self.expected, self.came, self.difference
        return type(self), (*fields, self.rank, self.step)


class EndlessError(ContractError):
    """A test case timed out; the search stops rather than wait for more timeouts."""


def equal(
    what: str,
    came: Array | float,
    expected: Array | float,
    within: float = 0.0,
    *,
    rank: int | None = None,
    step: int | None = None,
) -> None:
    """Assert that `came` equals `expected` within an absolute tolerance.

    Raises
    ------
    ContractError
        If the shapes differ, or an element is NaN or differs by more than `within`.
    """
    found, wanted = np.atleast_1d(came), np.atleast_1d(expected)
    if found.shape != wanted.shape:
        sizes = str(wanted.size), str(found.size)
        raise ContractError(f"the length of {what}", *sizes, rank=rank, step=step)
    off = np.abs(found - wanted)
    if (off <= within).all():  # false for NaN
        return
    worst = int(np.argmax(np.where(np.isnan(off), np.inf, off)))
    of = f" in element {worst}" if found.size > 1 else ""
    raise ContractError(
        what + of,
        f"{wanted[worst]:.6g}",
        f"{found[worst]:.6g}",
        float(off[worst]),
        rank,
        step,
    )


def equal_steps(
    what: str,
    came: list[Array],
    expected: list[Array],
    within: float = 0.0,
    *,
    rank: int | None = None,
) -> None:
    """Assert that two sequences of per-step arrays are equal within a tolerance.

    Raises
    ------
    ContractError
        At the first step that differs (see `equal`), or if the lengths differ.
    """
    for step, (one, other) in enumerate(zip(came, expected, strict=False)):
        equal(what, one, other, within, rank=rank, step=step)
    equal(f"the number of records of {what}", len(came), len(expected), rank=rank)


def raised(error: Exception, source: str, rank: int, step: int) -> ContractError:
    """Convert an exception raised by an algorithm into a `ContractError`.

    Parameters
    ----------
    error : Exception
        The exception, with its traceback.
    source : str
        The algorithm's source file. The message cites the innermost line in this file.
    rank, step : int
        Where the exception was caught.
    """
    lines = [
        frame.lineno
        for frame in traceback.extract_tb(error.__traceback__)
        if frame.filename == source
    ]
    line = f" ({Path(source).name}, line {lines[-1]})" if lines else ""
    if isinstance(error, ContractError):
        return type(error)(error.what + line, rank=rank, step=step)
    said = " ".join(str(error).split())
    kind = "" if isinstance(error, DsgdError) else f"raises {type(error).__name__}: "
    return ContractError(f"{kind}{said}{line}", rank=rank, step=step)
