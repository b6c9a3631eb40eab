"""Search for the smallest simulated case that violates a contract (shrinking).

Cases are ordered by rank count, then by the failing step, then by scheduler seed.
"""

import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import FrameType

from dsgd_bench.errors import ConfigError
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.contracts import Contract
from dsgd_bench.testing.violations import ContractError, ContractTimeoutError

SIZES = (1, 2, 3, 4, 5, 8)
"""Rank counts to test: small counts, powers of two, and one that is neither."""

SEEDS = range(5)
"""Scheduler seeds for each rank count: 0 is uniform, the others are adversarial."""

TIMEOUT_SECONDS = 20.0
"""Timeout that catches infinite loops. A normal case takes less than a second."""


@dataclass(frozen=True)
class Violation:
    """A failing case and its contract violation."""

    case: Case
    error: ContractError


def supported_sizes(kind: str, sizes: Sequence[int]) -> list[int]:
    """Return the rank counts in `sizes` that the algorithm supports.

    Raises
    ------
    ConfigError
        If it supports none. The error is the one for the last rank count.
    """
    supported, last_error = [], None
    for size in sizes:
        algorithm = Case(kind, size).algorithm
        try:
            algorithm.setup(algorithm.checked_with, size)
        except ConfigError as error:
            last_error = error
        else:
            supported.append(size)
    if not supported and last_error is not None:
        raise last_error
    return supported


def find_smallest_violation(
    contract: Contract, kind: str, sizes: Sequence[int], seeds: Sequence[int]
) -> Violation | None:
    """Return the smallest case that violates a contract, or None if it holds."""
    for size in sizes:
        if not contract.means_something(size, "virtual"):
            continue
        violations = []
        for seed in seeds:
            violation = check_case(contract, Case(kind, size, seed))
            if violation and isinstance(violation.error, ContractTimeoutError):
                return violation
            if violation:
                violations.append(_shrink_steps(contract, violation))
        if violations:
            return min(violations, key=lambda violation: violation.error.step or 0)
    return None


def check_case(contract: Contract, case: Case) -> Violation | None:
    """Check one case and return the violation, or None if the contract holds."""
    try:
        with _timeout(TIMEOUT_SECONDS):
            contract.holds(case)
    except ContractError as error:
        return Violation(case, error)
    return None


def _shrink_steps(contract: Contract, violation: Violation) -> Violation:
    """Shrink a failing case to the fewest steps that still fail."""
    for longest in range(1, violation.error.step or 1):
        shorter = check_case(contract, replace(violation.case, longest=longest))
        if shorter is not None:
            return shorter
    return violation


@contextmanager
def _timeout(seconds: float) -> Iterator[None]:
    """Time out a block with SIGALRM; this has no effect outside the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def on_alarm(_number: int, _frame: FrameType | None) -> None:
        raise ContractTimeoutError(
            f"timed out after {seconds:g} s, in an infinite loop or wait"
        )

    previous_handler = signal.signal(signal.SIGALRM, on_alarm)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous_handler)
