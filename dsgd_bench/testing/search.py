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
from dsgd_bench.testing.broken import ContractError, EndlessError
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.contracts import Contract

SIZES = (1, 2, 3, 4, 5, 8)
"""Rank counts to test: small counts, powers of two, and one that is neither."""

SEEDS = range(5)
"""Scheduler seeds for each rank count: 0 is uniform, the others are adversarial."""

LIMIT_SECONDS = 20.0
"""Timeout that catches infinite loops. A normal case takes less than a second."""


@dataclass(frozen=True)
class Broken:
    """A failing case and its contract violation."""

    case: Case
    error: ContractError


def possible(kind: str, sizes: Sequence[int]) -> list[int]:
    """Return the rank counts in `sizes` that the algorithm supports.

    Raises
    ------
    ConfigError
        If it supports none. The error is the one for the last rank count.
    """
    found, refusal = [], None
    for size in sizes:
        algorithm = Case(kind, size).algorithm
        try:
            algorithm.setup(algorithm.checked_with, size)
        except ConfigError as error:
            refusal = error
        else:
            found.append(size)
    if not found and refusal is not None:
        raise refusal
    return found


def smallest(
    contract: Contract, kind: str, sizes: Sequence[int], seeds: Sequence[int]
) -> Broken | None:
    """Return the smallest case that violates a contract, or None if it holds."""
    for size in sizes:
        if not contract.means_something(size, "virtual"):
            continue
        found = []
        for seed in seeds:
            broken = try_out(contract, Case(kind, size, seed))
            if broken and isinstance(broken.error, EndlessError):
                return broken
            if broken:
                found.append(_shortest(contract, broken))
        if found:
            return min(found, key=lambda broken: broken.error.step or 0)
    return None


def try_out(contract: Contract, case: Case) -> Broken | None:
    """Check one case and return the violation, or None if the contract holds."""
    try:
        with _limited(LIMIT_SECONDS):
            contract.holds(case)
    except ContractError as error:
        return Broken(case, error)
    return None


def _shortest(contract: Contract, broken: Broken) -> Broken:
    """Shrink a failing case to the fewest steps that still fail."""
    for longest in range(1, broken.error.step or 1):
        shorter = try_out(contract, replace(broken.case, longest=longest))
        if shorter is not None:
            return shorter
    return broken


@contextmanager
def _limited(seconds: float) -> Iterator[None]:
    """Time out a block with SIGALRM; this has no effect outside the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def end(_number: int, _frame: FrameType | None) -> None:
        raise EndlessError(
            f"timed out after {seconds:g} s, in an infinite loop or wait"
        )

    before = signal.signal(signal.SIGALRM, end)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
