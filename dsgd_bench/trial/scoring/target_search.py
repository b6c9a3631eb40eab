"""Time-to-target search: the grid times at which a model reaches the target.

Evaluating every grid time would cost more than the trial, so the search divides a run
into blocks and evaluates the end of each. If evaluation is cheap and the curve is close
to the target, the block is scanned point by point, which also detects a noisy curve
that dips below the target and rises again. Otherwise a block is bisected if its end
meets the target. Two curves are searched: one for the average model and one for the
median worker.

After a crossing, the search follows the curve until the crossing has held
(`trace.sustained`): at every point if evaluation is cheap, and otherwise at the ends of
the blocks. If the crossing does not hold, the search goes on.

The search never looks back by more than one block, so the simulator can run it while a
trial is in progress.
"""

import bisect
import math
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import NamedTuple, Protocol

from dsgd_bench.trace.sustained import HOLD_FACTOR, sustained_index

BLOCK_RATIO = 2 ** (1 / 4)
"""Ratio of a block's end time to its start time, if evaluation is cheap."""

WORKERS_RATIO = 2.0
"""The median worker is evaluated at least once whenever time grows by this factor."""

CLOSENESS_FACTOR = 1.5
"""A curve is close if its margin is at most this multiple of its recent changes."""

HISTORY_BLOCKS = 4
"""Number of recent block ends over which the largest change is taken."""


class EvaluationPoint(NamedTuple):
    """A time in seconds at which models can be evaluated, and its serial number."""

    number: int
    time: float


class Evaluator(Protocol):
    """Evaluates models, at most once per point; `MeasureSpec.margin` defines margins.

    Attributes
    ----------
    batch : int
        Number of average models that can be evaluated in parallel at no extra cost.
    """

    batch: int

    def average_margins(self, points: Sequence[EvaluationPoint]) -> list[float]:
        """Return the margins of the average model, or of the servers' model."""

    def worker_margins(self, points: Sequence[EvaluationPoint]) -> list[float]:
        """Return the margins of the median worker's local model."""


class _CurveSearch:
    """The target search on one curve.

    Attributes
    ----------
    crossing : EvaluationPoint or None
        The first point found to meet the target, among those that have held so far.
    confirmed : bool
        Whether the crossing has held long enough to be sustained.
    """

    def __init__(
        self,
        margins: Callable[[Sequence[EvaluationPoint]], list[float]],
        batch: int,
        *,
        strict: bool,
    ) -> None:
        self._evaluate, self._batch, self._strict = margins, batch, strict
        self._known: dict[EvaluationPoint, float] = {}
        self._history: list[float] = []
        self.crossing: EvaluationPoint | None = None
        self.confirmed = False

    def _margins(self, points: Sequence[EvaluationPoint]) -> list[float]:
        margins = self._evaluate(points)
        self._known.update(zip(points, margins, strict=True))
        return margins

    def margin(self, point: EvaluationPoint) -> float:
        """Return the margin at a point."""
        return self._margins([point])[0]

    def search(self, block: Sequence[EvaluationPoint], *, scan: bool) -> None:
        """Look for the crossing in a block; `scan` allows evaluating all its points."""
        margin = self.margin(block[-1])
        self._history = [*self._history, margin][-HISTORY_BLOCKS:]
        if scan and self.is_close():
            self._scan(block)
        elif margin <= 0.0:
            first = bisect.bisect(block[:-1], False, key=lambda p: self.margin(p) <= 0)
            self.crossing = block[first]

    def follow(self, block: Sequence[EvaluationPoint], *, scan: bool) -> None:
        """Check that the crossing holds in a block; else move it, or discard it."""
        if self.crossing is None or self.confirmed:
            return
        if scan:
            self._margins([point for point in block if point > self.crossing])
        self._history = [*self._history[:-1], self.margin(block[-1])]
        points = sorted(point for point in self._known if point >= self.crossing)
        index = sustained_index(
            [point.time for point in points],
            [self._known[point] for point in points],
            strict=self._strict,
        )
        self.crossing = None if index is None else points[index]
        if self.crossing is not None:
            self.confirmed = block[-1].time >= HOLD_FACTOR * self.crossing.time

    def is_close(self) -> bool:
        """Return whether the curve may meet the target within a block."""
        finite = [margin for margin in self._history if math.isfinite(margin)]
        largest_change = max((abs(b - a) for a, b in pairwise(finite)), default=0.0)
        return min(self._history[-2:]) <= CLOSENESS_FACTOR * largest_change

    def _scan(self, block: Sequence[EvaluationPoint]) -> None:
        for start in range(0, len(block), self._batch):
            points = block[start : start + self._batch]
            for point, margin in zip(points, self._margins(points), strict=True):
                if margin <= 0.0:
                    self.crossing = point
                    return


class TargetSearch:
    """The target search of one trial; on MPI, all ranks run it with the same results.

    Parameters
    ----------
    cheap : bool
        Whether blocks may be scanned point by point.
    all_reduce_seconds : float
        Time needed to compute the average model. The median worker is searched only
        until this long after the average model has met the target.
    smooth : bool
        Whether the models are running averages, whose crossing must hold strictly.
    """

    def __init__(
        self,
        evaluator: Evaluator,
        *,
        cheap: bool,
        all_reduce_seconds: float,
        smooth: bool = False,
    ) -> None:
        self._average = _CurveSearch(
            evaluator.average_margins, evaluator.batch, strict=smooth
        )
        self._workers = _CurveSearch(evaluator.worker_margins, 1, strict=smooth)
        self._cheap, self._all_reduce_seconds = cheap, all_reduce_seconds
        self._watches_closely = cheap and smooth  # its loss curve omits the workers
        self._block_start = self._workers_seen = -math.inf
        self._workers_lead = False
        self._raced: EvaluationPoint | None = None

    @property
    def done(self) -> bool:
        """Whether no later point can change the result."""
        average, workers = self._average, self._workers
        if workers.crossing is not None:
            return average.confirmed and workers.confirmed
        return average.confirmed and self._raced == average.crossing

    def ends_block(self, point: EvaluationPoint) -> bool:
        """Return whether a block must end at a point; any curve point ends one too."""
        return self._cheap and point.time >= BLOCK_RATIO * self._block_start

    def advance(self, block: Sequence[EvaluationPoint]) -> None:
        """Search the next block, which starts at the last point of the previous one."""
        self._block_start = block[-1].time
        if self._average.crossing is None:
            self._average.search(block, scan=self._cheap)
        crossing = self._average.crossing
        self._search_workers(block)
        self._average.follow(block, scan=self._cheap)
        if self._average.crossing not in (None, crossing):
            self._search_workers(block)
        self._workers.follow(block, scan=self._cheap)

    def _search_workers(self, block: Sequence[EvaluationPoint]) -> None:
        if self._workers.crossing is not None:
            return
        if self._average.crossing is None:
            self._watch_workers(block)
        elif self._raced != self._average.crossing:
            self._race_workers(block, self._average.crossing)

    def _watch_workers(self, block: Sequence[EvaluationPoint]) -> None:
        """Follow the median worker, which is rarely better than the average model."""
        end = block[-1]
        is_due = end.time >= WORKERS_RATIO * self._workers_seen
        is_close = self._watches_closely and self._average.is_close()
        if is_due or is_close or self._workers_lead:
            self._workers_seen = end.time
            self._workers_lead = self._workers.margin(end) < self._average.margin(end)
            self._workers.search(block, scan=self._cheap and self._workers_lead)

    def _race_workers(
        self, block: Sequence[EvaluationPoint], crossing: EvaluationPoint
    ) -> None:
        """Search the median worker until the final all-reduce would have ended."""
        if crossing in block:
            before = block[: block.index(crossing) + 1]
            self._workers.search(before, scan=self._cheap and self._workers_lead)
            block = block[len(before) - 1 :]
        deadline = crossing.time + self._all_reduce_seconds
        last = bisect.bisect_left(block, deadline, key=lambda point: point.time)
        if self._workers.crossing is None:
            self._workers.search(block[: last + 1], scan=self._cheap)
        if last < len(block):
            self._raced = crossing
