"""Averaging of metrics and broadcast of decisions, inside and outside a block."""

import math
import sys
import traceback
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from itertools import combinations, islice
from pathlib import Path
from typing import Any, SupportsFloat, TypeVar

from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.job.calls import check_same_call, mismatch_error

T = TypeVar("T")

MAX_CALLERS = 3
"""Lines that identify a call: its own, and those that call two helper functions."""


def caller_lines() -> tuple[str, ...]:
    """Return the lines that have led to the calling function, innermost first."""
    frames = islice(traceback.walk_stack(sys._getframe(1)), 1, MAX_CALLERS + 1)
    lines = (f"{Path(f.f_code.co_filename).name}:{number}" for f, number in frames)
    return tuple(lines) or ("an unknown line",)


def find_different_lines(calls: Iterable[Sequence[str]]) -> list[str]:
    """Return the innermost lines in which results of `caller_lines` differ, if any.

    Two lines may be the branches of one exchange, such as ``if rank == 0`` and
    ``else``. They are not if a rank executes both: its values at the two lines are
    different things.
    """
    levels = (sorted(set(lines)) for lines in zip(*calls, strict=False))
    return next((lines for lines in levels if len(lines) > 1), [])


class CallSites:
    """The lines from which the ranks have made one kind of exchange.

    Parameters
    ----------
    call : str
        The exchange, as a part of an error message.
    """

    def __init__(self, call: str) -> None:
        self._call = call
        self._ranks: defaultdict[str, set[int]] = defaultdict(set)
        self._pairs: dict[tuple[str, str], tuple[int, int]] = {}

    def check(self, lines: Mapping[int, str]) -> None:
        """Record the line of each rank in an exchange.

        Raises
        ------
        LoopError
            If this or an earlier exchange has paired two lines that one rank executes.
        """
        first_ranks: dict[str, int] = {}
        for rank, line in lines.items():
            self._ranks[line].add(rank)
            first_ranks.setdefault(line, rank)
        for one, other in combinations(first_ranks, 2):
            self._pairs.setdefault((one, other), (first_ranks[one], first_ranks[other]))
        for (one, other), ranks in self._pairs.items():
            if not self._ranks[one].isdisjoint(self._ranks[other]):
                del self._pairs[one, other]
                raise mismatch_error(
                    (ranks[0], f"{self._call} at {one}"),
                    (ranks[1], f"met it at {other}"),
                    "make the same calls in the same order on all ranks, and exchange "
                    "each quantity in one place",
                )


def _gather(function: str, value: object) -> dict[int, Any]:
    own = world.connect().rank, f"called {function}()", value
    if blocks := world.open_blocks():
        contributions = blocks[-1].exchange(own)
    else:
        contributions = world.meet(own[1], own)
    check_same_call({rank: call for rank, call, _ in contributions}, own[0])
    return {rank: each for rank, _, each in contributions}


@cache
def _call_sites(call: str) -> CallSites:
    return CallSites(f"called {call}")


def _check_metric_lines(lines: Mapping[int, Sequence[str]]) -> None:
    """Reject the lines of the ranks that contribute, or warn if they merely differ.

    A helper function with two callers may pass one metric or two, so it only warns.
    """
    _call_sites("average_metric()").check({r: each[0] for r, each in lines.items()})
    distinct = find_different_lines(lines.values())
    if distinct and world.get_rank() == min(lines):
        world.warn_once(
            f"average_metric() averages the values of {distinct[0]} and {distinct[1]} "
            "from different ranks: if they are one metric, pass it in one place"
        )


def average_metric(
    value: SupportsFloat | Mapping[str, SupportsFloat], weight: SupportsFloat = 1.0
) -> Any:
    """Return the ranks' weighted mean of a number, or of each number in a dictionary.

    The call is collective. Ranks that have left the block do not count, and neither do
    those whose `weight`, such as their number of samples, is 0.

    Raises
    ------
    LoopError
        If another rank makes another collective call, or evidently passes another
        metric: one with other keys, or from a line that is not just another branch.
    """
    is_mapping = isinstance(value, Mapping)
    named: Mapping[Any, Any] = value if isinstance(value, Mapping) else {None: value}
    own = (
        _as_float(weight, "weight"),
        {k: _as_float(v, "value") for k, v in named.items()},
        caller_lines(),
    )
    if not 0.0 <= own[0] < math.inf:
        raise ConfigError(f"weight is {own[0]}: pass a finite number of at least 0")
    by_rank = _gather("average_metric", own)
    _check_metric_lines({rank: line for rank, (w, _, line) in by_rank.items() if w})
    gathered = [(each, numbers) for each, numbers, _ in by_rank.values()]
    if any(numbers.keys() != named.keys() for _, numbers in gathered):
        raise LoopError(
            "average_metric() got other keys on another rank: pass the same on all"
        )
    total = sum(each for each, _ in gathered) or math.nan
    means = {
        key: sum(each * numbers[key] for each, numbers in gathered if each) / total
        for key in named
    }
    return means if is_mapping else means[None]


def _as_float(value: Any, name: str) -> float:
    try:
        return float(value.item() if hasattr(value, "item") else value)
    except (TypeError, ValueError, RuntimeError):
        raise ConfigError(
            f"the {name} of average_metric() is a {type(value).__name__} that is not "
            "one number: pass a number, or a tensor with one element"
        ) from None


def broadcast_value(value: T, root: int = 0) -> T:
    """Return the picklable `value` of rank `root` on every rank; collective."""
    fabric = world.connect()
    if root not in range(fabric.size):
        raise ConfigError(f"root is {root!r:.40}: pass a rank below {fabric.size}")
    own = root, value if fabric.rank == root else None, caller_lines()[0]
    values = _gather("broadcast_value", own)
    if root not in values or any(other != root for other, _, _ in values.values()):
        raise LoopError(
            f"rank {root} did not call broadcast_value() as its root: call it on all "
            "ranks with the same root, before any leaves the block"
        )
    lines = {rank: line for rank, (_, _, line) in values.items()}
    _call_sites(f"broadcast_value(root={root})").check(lines)
    result: T = values[root][1]
    return value if fabric.rank == root else result
