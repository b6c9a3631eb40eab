"""Linear speedup analysis: excess loss versus the total number of gradients.

With a learning rate of c sqrt(n / K) for n workers and K steps each, theory predicts
that the excess loss, averaged over the run, falls as 1 / sqrt(n K) for large K. It then
depends only on the total number of gradients n K, which is called linear speedup
(X. Lian et al., NeurIPS 2017, arXiv:1705.09056, for the squared gradient norm).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, log

import numpy as np

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import Measure, Row
from dsgd_bench.analysis.stats.medians import Estimate, estimate

CONDITIONS = ("ranks", "budget.", "optimizer.lr")
"""Prefixes of the settings that may differ along a curve and between curves."""

OCTAVE = 2
"""Minimum ratio of a curve's largest to smallest gradient count for fitting a slope."""


def of_average(row: Row) -> float | None:
    """Return the excess loss of the average model."""
    return row.quality.excess


def of_own(row: Row) -> float | None:
    """Return the mean excess loss of the workers' local models."""
    return row.quality.own_excess


@dataclass(frozen=True)
class Curve:
    """The runs of one algorithm and worker count, sorted by number of gradients.

    Attributes
    ----------
    algorithm : str
        Label of the algorithm and of any other settings that the study varies.
    workers : int
        Number of ranks that compute gradients.
    rows : tuple of Row
        The runs, all of which have a positive `excess`.
    """

    algorithm: str
    workers: int
    rows: tuple[Row, ...]

    @property
    def gradients(self) -> tuple[int, ...]:
        """Total number of gradients of each run."""
        return tuple(row.times.gradients for row in self.rows)

    def excess(self, of: Measure) -> tuple[float, ...]:
        """Return `of_average` or `of_own`, one number per run."""
        return tuple(of(row) or 0.0 for row in self.rows)

    def slope(self, of: Measure) -> float:
        """Return the exponent of a power law fitted to `of_average` or `of_own`.

        The fit uses least squares on log-log axes.
        """
        found = np.polyfit(np.log(self.gradients), np.log(self.excess(of)), 1)
        return float(found[0])

    def steps_to(self, excess: float) -> float | None:
        """Return the steps per worker that the average model needs for an excess loss.

        Values between runs are interpolated on log-log axes. Return None if `excess` is
        outside the range of the runs.
        """
        found = self._at(excess, self.gradients)
        return None if found is None else found / self.workers

    def seconds_to(self, excess: float) -> float | None:
        """Return the run time needed for an excess loss, interpolated as `steps_to`."""
        return self._at(excess, [row.quality.curve[-1][0] for row in self.rows])

    def _at(self, excess: float, values: Sequence[float]) -> float | None:
        known = sorted(zip(self.excess(of_average), values, strict=True))
        if not known[0][0] <= excess <= known[-1][0]:
            return None
        at, found = np.log(known).T
        return exp(float(np.interp(log(excess), at, found)))


def curves(rows: Sequence[Row]) -> list[Curve]:
    """Return a study's curves, by algorithm in order of appearance, then by workers.

    The list is empty unless the study varies both the number of workers and the number
    of gradients, and the optimal loss is known.
    """
    known = [
        row
        for row in rows
        if (row.quality.excess or 0.0) > 0.0
        and (row.quality.own_excess or 0.0) > 0.0
        and row.quality.curve
    ]
    varying = [
        name
        for name in labels.differing([row.trial.factors for row in known])
        if not name.startswith(CONDITIONS)
    ]
    found: dict[tuple[str, int], list[Row]] = {}
    for row in known:
        words = (row.trial.label, labels.chosen(row.trial.factors, varying))
        name = ", ".join(word for word in words if word)
        found.setdefault((name, row.trial.workers), []).append(row)
    names = list(dict.fromkeys(name for name, _ in found))
    drawn = [
        Curve(name, workers, tuple(sorted(same, key=lambda row: row.times.gradients)))
        for (name, workers), same in sorted(
            found.items(), key=lambda item: (names.index(item[0][0]), item[0][1])
        )
    ]
    drawn = [each for each in drawn if _is_long(each)]
    return drawn if len({each.workers for each in drawn}) > 1 else []


def reference(among: Sequence[Curve]) -> Curve:
    """Return the reference curve: the first one with the fewest workers."""
    return min(among, key=lambda each: each.workers)


def target(among: Sequence[Curve]) -> float:
    """Return the excess loss at which speedup is measured.

    It is the geometric midpoint of the reference curve's range.
    """
    excess = reference(among).excess(of_average)
    return exp((log(max(excess)) + log(min(excess))) / 2)


def speedup(curve: Curve, among: Sequence[Curve], what: str) -> float | None:
    """Return the speedup over the reference, in ``steps`` per worker or ``seconds``.

    The curves are compared at the same excess loss of the average model. Return None
    if either curve does not pass through that loss.
    """
    excess, base = target(among), reference(among)
    if what == "steps":
        theirs, ours = base.steps_to(excess), curve.steps_to(excess)
    else:
        theirs, ours = base.seconds_to(excess), curve.seconds_to(excess)
    return theirs / ours if theirs and ours else None


def slopes(same: Sequence[Curve], of: Measure) -> Estimate | None:
    """Return the median slope of the curves, with its confidence interval."""
    return estimate([curve.slope(of) for curve in same])


def _is_long(curve: Curve) -> bool:
    return curve.gradients[-1] >= OCTAVE * curve.gradients[0]
