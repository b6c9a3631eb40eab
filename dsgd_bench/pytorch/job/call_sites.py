"""Detection of exchanges of values that pair different lines of a script.

Two lines may be the branches of one exchange, such as ``if rank == 0`` and ``else``.
They are not if a rank executes both: its values at the two lines are different things.
"""

import sys
import traceback
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations, islice
from pathlib import Path

from dsgd_bench.pytorch.job.calls import mismatch_error

MAX_CALLERS = 3
"""Lines that identify a call: its own, and those that call two helper functions."""


def caller_lines() -> tuple[str, ...]:
    """Return the lines that have led to the calling function, innermost first."""
    frames = islice(traceback.walk_stack(sys._getframe(1)), 1, MAX_CALLERS + 1)
    lines = (f"{Path(f.f_code.co_filename).name}:{number}" for f, number in frames)
    return tuple(lines) or ("an unknown line",)


def find_different_lines(calls: Iterable[Sequence[str]]) -> list[str]:
    """Return the innermost lines in which results of `caller_lines` differ, if any."""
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
