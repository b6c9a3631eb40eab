"""Validation of the simulator against measured runs.

A *pair* is one configuration of a study that was both measured and simulated. All
settings are equal except the network, which only simulated trials specify, and the
compute settings if the gradient times are resampled from a real run.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from dsgd_bench.analysis import definitions
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.stats.medians import median, ratio_of_medians
from dsgd_bench.analysis.summary import Group

RESAMPLED = "resampled"


@dataclass(frozen=True)
class Pair:
    """One configuration, both measured and simulated.

    Attributes
    ----------
    measured, simulated : Line
        The configuration's line in each of the two tables.
    """

    measured: Line
    simulated: Line

    @property
    def case(self) -> str:
        """Label of the other settings that vary, which may include the network."""
        return self.simulated.case

    @property
    def error(self) -> float | None:
        """Relative error of the median time per epoch: simulated / measured - 1."""
        epochs = (
            x.group.values(lambda row: row.times.per_epoch)
            for x in (self.simulated, self.measured)
        )
        found = ratio_of_medians(*epochs)
        return found.value - 1.0 if found else None

    @property
    def distance(self) -> float | None:
        """Kolmogorov-Smirnov distance of the staleness; None without staleness.

        This is the largest difference, in [0, 1], between the two empirical CDFs, each
        pooled over all runs.
        """
        values, one, other = shares(self.measured.group, self.simulated.group)
        return float(np.abs(one - other).max()) if values.size else None


@dataclass(frozen=True)
class Errors:
    """Summary of the relative errors in time per epoch over several pairs.

    Attributes
    ----------
    median, worst : float
        Median and maximum of the absolute values of the errors.
    pair : Pair
        The pair with the largest error.
    count : int
        Number of pairs that have an error value.
    """

    median: float
    worst: float
    pair: Pair
    count: int


def pairs(lines: Iterable[tuple[Path, Line]]) -> list[Pair]:
    """Match simulated configurations with measured ones, in simulated order.

    Parameters
    ----------
    lines : iterable of (Path, Line)
        Study folder and line of each configuration. Only lines from the same folder
        are matched.
    """
    known: dict[object, list[Line]] = {}
    simulated: list[tuple[Path, Line]] = []
    for folder, line in lines:
        if line.group.first.fabric == "virtual":
            simulated.append((folder, line))
        else:
            for free in (False, True):
                point = (folder, *_point(line, computing=free))
                known.setdefault(point, []).append(line)
    found = []
    for folder, line in simulated:
        resampled = line.group.first.trial.factors.get("compute.mode") == RESAMPLED
        measured = known.get((folder, *_point(line, computing=resampled)), [])
        if len(measured) > 1:  # possibly one configuration under both definitions
            legacy = definitions.has_legacy(line.group.rows)
            measured = [
                each
                for each in measured
                if definitions.has_legacy(each.group.rows) == legacy
            ]
        if len(measured) == 1:  # otherwise the match is missing or ambiguous
            found.append(Pair(measured[0], line))
    return found


def errors(found: Sequence[Pair]) -> Errors | None:
    """Summarize the errors of the pairs; None if no pair has times per epoch."""
    sizes = [(abs(pair.error), pair) for pair in found if pair.error is not None]
    if not sizes:
        return None
    worst, pair = max(sizes, key=lambda each: each[0])
    return Errors(median([size for size, _ in sizes]), worst, pair, len(sizes))


def shares(one: Group, other: Group) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the empirical staleness CDFs of two groups.

    Returns
    -------
    values : array, shape (v,)
        Sorted staleness values that occur in either group; empty if a group has none.
    one, other : array, shape (v,)
        The CDF of each group at `values`.
    """
    counts = [_counts(group) for group in (one, other)]
    if not all(counts):
        return np.empty(0), np.empty(0), np.empty(0)
    values = sorted(set().union(*counts))
    sums = [np.cumsum([count[value] for value in values]) for count in counts]
    return np.array(values), sums[0] / sums[0][-1], sums[1] / sums[1][-1]


def _counts(group: Group) -> Counter[int]:
    total: Counter[int] = Counter()
    for row in group.rows:
        total.update(dict(row.staleness.counts))
    return total


def _point(line: Line, *, computing: bool) -> tuple[object, ...]:
    """Return the settings on which a measured and a simulated line must agree.

    If `computing` is true, the compute settings may differ as well as the network.
    """
    free = ("network", "links", "compute") if computing else ("network", "links")
    factors = line.group.first.trial.factors.items()
    # times per epoch and staleness do not depend on the definition of time to target
    kept = sorted(
        (name, value)
        for name, value in factors
        if name.partition(".")[0] not in free and name != definitions.FACTOR
    )
    return computing, *kept
