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
        The expected and the actual value; empty if `what` is the complete message.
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
        message = self.what
        if self.expected:
            message += f" is {self.came}, expected {self.expected}"
        if self.difference:
            message += f", off by {self.difference:.3g}"
        return f"{self.where}: {message}" if self.where else message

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


class ContractTimeoutError(ContractError):
    """A test case timed out; the search stops rather than wait for more timeouts."""


def assert_close(
    quantity: str,
    actual: Array | float,
    expected: Array | float,
    tolerance: float = 0.0,
    *,
    rank: int | None = None,
    step: int | None = None,
) -> None:
    """Assert that `actual` equals `expected` within an absolute tolerance.

    Raises
    ------
    ContractError
        If the shapes differ, or an element is NaN or differs by more than `tolerance`.
    """
    actual_array, expected_array = np.atleast_1d(actual), np.atleast_1d(expected)
    if actual_array.shape != expected_array.shape:
        sizes = str(expected_array.size), str(actual_array.size)
        raise ContractError(f"the length of {quantity}", *sizes, rank=rank, step=step)
    errors = np.abs(actual_array - expected_array)
    if (errors <= tolerance).all():  # false for NaN
        return
    worst = int(np.argmax(np.where(np.isnan(errors), np.inf, errors)))
    element = f" in element {worst}" if actual_array.size > 1 else ""
    raise ContractError(
        quantity + element,
        f"{expected_array[worst]:.6g}",
        f"{actual_array[worst]:.6g}",
        float(errors[worst]),
        rank,
        step,
    )


def assert_steps_close(
    quantity: str,
    actual: list[Array],
    expected: list[Array],
    tolerance: float = 0.0,
    *,
    rank: int | None = None,
) -> None:
    """Assert that two sequences of per-step arrays are equal within a tolerance.

    Raises
    ------
    ContractError
        At the first step that differs (see `assert_close`), or if the lengths differ.
    """
    for step, (actual_step, expected_step) in enumerate(
        zip(actual, expected, strict=False)
    ):
        assert_close(
            quantity, actual_step, expected_step, tolerance, rank=rank, step=step
        )
    assert_close(
        f"the number of records of {quantity}", len(actual), len(expected), rank=rank
    )


def to_contract_error(
    error: Exception, source: str, rank: int, step: int
) -> ContractError:
    """Convert an exception raised by an algorithm into a `ContractError`.

    Parameters
    ----------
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
    message = " ".join(str(error).split())
    prefix = "" if isinstance(error, DsgdError) else f"raises {type(error).__name__}: "
    return ContractError(f"{prefix}{message}{line}", rank=rank, step=step)
