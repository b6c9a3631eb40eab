"""The winner map: the result for each pair of values of two settings.

It exists for studies that vary exactly two numeric machine or workload settings, apart
from the algorithm and its optimizer.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TypeGuard

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.doubts import NoWinner
from dsgd_bench.analysis.decision.result import Result
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.winners import list_contenders

TUNED_PREFIXES = ("algorithm.", "optimizer.", labels.GROUP_KEY, labels.RECOVERY_KEY)
"""Prefixes of the settings whose best values are selected for each cell."""

CONDITION_PREFIXES = ("ranks", "compute.", "network.", "problem.", "slowdown.")
"""Prefixes of the settings that describe the machine and the workload."""

Coordinates = tuple[float, float]
"""A value of each of the two settings."""


@dataclass(frozen=True)
class WinnerCell:
    """The rows under one pair of conditions; a prediction has none, and no `result`."""

    summaries: tuple[ConfigSummary, ...]
    result: Result | None = None

    @property
    def winner(self) -> str:
        """The advised algorithm, which may not be `is_decided`; empty without one."""
        advised = self.result.advised if self.result else None
        return advised.algorithm if advised else ""

    @property
    def is_decided(self) -> bool:
        """Whether the advised algorithm wins."""
        if self.result is None:
            return True
        winner = self.result.winner
        return winner is not None and winner is self.result.advised

    @property
    def is_reference(self) -> bool:
        """Whether all-reduce is advised."""
        advised = self.result.advised if self.result else None
        return advised is not None and advised.trial.is_all_reduce

    @property
    def speedup(self) -> float | None:
        """The advised algorithm's speedup over all-reduce; None if unknown."""
        if self.is_reference:
            return 1.0
        result = self.result
        is_rival = result and result.rival_leads and not result.substitute
        return result.speedup if result and is_rival else None


@dataclass(frozen=True)
class WinnerMap:
    """The fastest algorithm for each pair of values of two settings.

    Attributes
    ----------
    keys : (str, str)
        Names of the two settings; the first is the horizontal axis.
    cells : mapping
        The results for each pair of values.
    """

    keys: tuple[str, str]
    cells: Mapping[Coordinates, WinnerCell]

    def values(self, axis: int) -> list[float]:
        """Return all values of one of the settings, ascending."""
        return sorted({position[axis] for position in self.cells})


def winner_map(verdicts: Sequence[Verdict]) -> WinnerMap | None:
    """Return the map of a study's results; None if it does not vary two conditions."""
    configs = [x for verdict in verdicts for x in list_contenders(verdict.configs)]
    factors = [config.trial.factors for config in configs]
    keys = labels.varying_keys(factors, exclude=TUNED_PREFIXES)
    if len(keys) != 2 or not all(key.startswith(CONDITION_PREFIXES) for key in keys):
        return None
    if len({config.algorithm for config in configs}) < 2:
        return None
    cells = {}
    for verdict in verdicts:
        contenders = tuple(list_contenders(verdict.configs))
        if not contenders or verdict.no_winner is NoWinner.UNLIKE_JOBS:
            continue
        x, y = (contenders[0].trial.factors.get(key) for key in keys)
        if not (_is_number(x) and _is_number(y)):
            return None
        cells[x, y] = WinnerCell(contenders, verdict.result)
    return WinnerMap((keys[0], keys[1]), cells) if cells else None


def _is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool)
