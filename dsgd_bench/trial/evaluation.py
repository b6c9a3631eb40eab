"""Collective evaluation of model snapshots after the timed phase.

An evaluation point is a time on the grid (`trace.grid`). Every rank contributes its
latest snapshot taken at or before that time, so no evaluated model contains a gradient
from the future. The last point is the end of the run and uses the final models.
"""

import bisect
import math
from collections.abc import Callable, Sequence
from dataclasses import fields

import numpy as np
from msgspec import Struct

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array, copy, on_gpu
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.problems import Evaluation, Problem
from dsgd_bench.spec.trial import MeasureSpec, Trial
from dsgd_bench.trace import grid
from dsgd_bench.trace.evaluations import Evaluations
from dsgd_bench.trace.time_to_target import median_margin
from dsgd_bench.trial.extent import Extent
from dsgd_bench.trial.snapshots import Snapshots
from dsgd_bench.trial.target_search import Point, TargetSearch

TOGETHER = 4
"""Models that a rank evaluates in one pass over the data; more gain little speed."""

Progress = Callable[[int, int], None]
"""Callback that receives the points evaluated so far and the total known so far."""


class Model(Struct, frozen=True):
    """A rank's model, the steps it contains, and its time in seconds."""

    x: Array
    steps: int
    time: float


class Scope(Struct, frozen=True):
    """Evaluation settings, which are identical on all ranks.

    Attributes
    ----------
    measure : MeasureSpec
        The target and the number of curve points.
    extent : Extent
        Limits on the amount of evaluation.
    servers : int
        Number of parameter servers. They are the highest ranks, and each holds one part
        of the model, with zeros elsewhere.
    identical : bool
        Whether all workers have the same model after the same step. A grid time may
        fall when only some of them have finished a step. The newest model that all have
        reached is then evaluated, rather than an average of two steps.
    all_reduce_seconds : float
        Time needed to compute the average model.
    progress : callable, optional
        Called on rank 0 before each batch of points.
    """

    measure: MeasureSpec
    extent: Extent = Extent()
    servers: int = 0
    identical: bool = False
    all_reduce_seconds: float = 0.0
    progress: Progress | None = None

    @classmethod
    def of(cls, trial: Trial, all_reduce_seconds: float) -> "Scope":
        """Return the scope of a trial; `all_reduce_seconds` is NaN if not needed."""
        algorithm = ALGORITHMS[trial.algorithm.kind]
        servers = algorithm.servers(trial.algorithm.settings, trial.ranks)
        identical = "identical" in algorithm.traits or trial.ranks == 1
        return cls(
            trial.measure,
            servers=servers,
            identical=identical and not servers,  # servers have each model first
            all_reduce_seconds=float(np.nan_to_num(all_reduce_seconds)),
        )


class _Candidate(Struct, frozen=True):
    """A time at which some model has changed.

    If workers are identical, `steps` is the step that all have reached, and `holders`
    the number of workers whose snapshot is of that step. Otherwise `holders` is 0.
    """

    time: float
    steps: int = 0
    holders: int = 0


def evaluate(
    problem: Problem, fabric: Fabric, snapshots: Snapshots, final: Model, scope: Scope
) -> Evaluations:
    """Evaluate the loss curve and locate the target; every rank must call this.

    Parameters
    ----------
    problem : Problem
        The trial's problem.
    fabric : Fabric
        Used for one all-reduce per evaluated point.
    snapshots : Snapshots
        This rank's snapshots, the first of which is the initial model.
    final : Model
        This rank's model after the run.
    scope : Scope
        Evaluation settings, identical on all ranks.
    """
    models = [Model(snapshots.model(s), s.steps, s.time) for s in snapshots.taken]
    models.append(final)
    history = [(model.time, model.steps) for model in models]
    candidates = fabric.agree(history, lambda all_: _candidates(all_, scope))
    points = [Point(number, each.time) for number, each in enumerate(candidates)]
    evaluator = _SnapshotEvaluator(problem, fabric, models, candidates, scope)
    curve, with_workers = _curve(points, scope)
    evaluator.average_margins(curve)
    evaluator.worker_margins(with_workers)
    if scope.measure.has_target:
        search = TargetSearch(
            evaluator,
            cheap=not scope.extent.sample,
            all_reduce_seconds=scope.all_reduce_seconds,
        )
        ends, start = set(curve), 0
        for point in points:
            if not search.done and (point in ends or search.ends_block(point)):
                search.advance(points[start : point.number + 1])
                start = point.number
    return evaluator.results()


def local_losses(results: Sequence[Evaluation]) -> list[float]:
    """Return losses with infinity for a diverged model; NaN means "not evaluated"."""
    return [math.inf if math.isnan(each.loss) else each.loss for each in results]


def _candidates(
    histories: list[list[tuple[float, int]]], scope: Scope
) -> list[_Candidate]:
    """Return the grid times with a new snapshot, and the end of the run.

    `histories` has (time, steps) of each rank's snapshots, and then of its final model.
    """
    end = max(history[-1][0] for history in histories)
    taken = {grid.time_after(time) for history in histories for time, _ in history[:-1]}
    times = sorted(time for time in taken if time < end or not time)
    if not scope.identical:
        return [*map(_Candidate, times), _Candidate(end)]
    workers = [history[:-1] for history in histories]
    by_steps: dict[int, _Candidate] = {}
    for time in times:
        steps = [own[bisect.bisect(own, (time, math.inf)) - 1][1] for own in workers]
        reached = min(steps)
        by_steps.setdefault(reached, _Candidate(time, reached, steps.count(reached)))
    return [*by_steps.values(), _Candidate(end)]


def _curve(points: Sequence[Point], scope: Scope) -> tuple[list[Point], list[Point]]:
    """Return evenly spaced points, and the subset at which local models are used."""
    intervals = scope.extent.intervals(scope.measure)
    curve = list(points)
    if len(points) > intervals + 1:
        times = [point.time for point in points]
        wanted = np.linspace(0.0, times[-1], intervals + 1).tolist()
        curve = [points[bisect.bisect(times, time) - 1] for time in wanted]
        curve = sorted({points[0], *curve})
    includes, last = scope.extent.includes_workers, len(curve) - 1
    return curve, [point for k, point in enumerate(curve) if includes(k, last)]


class _SnapshotEvaluator:
    """`target_search.Evaluator` over the snapshots of all ranks; collective."""

    def __init__(
        self,
        problem: Problem,
        fabric: Fabric,
        models: Sequence[Model],
        candidates: Sequence[_Candidate],
        scope: Scope,
    ) -> None:
        self._problem, self._fabric, self._scope = problem, fabric, scope
        self._candidates = candidates
        times = [model.time for model in models[:-1]]
        self._models = [models[bisect.bisect(times, c.time) - 1] for c in candidates]
        self._models[-1] = models[-1]
        self._serves = fabric.rank >= fabric.size - scope.servers
        like = problem.initial()
        self._like = like if on_gpu(like) else None
        self._mean = np.empty_like(models[0].x)
        self._table = Evaluations.empty(len(candidates))
        self._average: dict[int, float] = {}
        self._workers: dict[int, float] = {}
        self.batch = fabric.size

    def results(self) -> Evaluations:
        """Return the values of the points that were evaluated."""
        known, table = sorted(self._average), self._table
        return Evaluations(*(getattr(table, f.name)[known] for f in fields(table)))

    @np.errstate(all="ignore")  # divergence is a valid result
    def average_margins(self, points: Sequence[Point]) -> list[float]:
        new = [point.number for point in points if point.number not in self._average]
        at_once = TOGETHER * self._fabric.size
        progress = self._scope.progress if self._fabric.rank == 0 else None
        total = len(self._average) + len(new)
        for start in range(0, len(new), at_once):
            if progress is not None:
                progress(len(self._average), total)
            self._evaluate_averages(new[start : start + at_once])
        return [self._average[point.number] for point in points]

    @np.errstate(all="ignore")
    def worker_margins(self, points: Sequence[Point]) -> list[float]:
        averages = self.average_margins(points)
        if self._scope.identical:
            return averages
        new = [point.number for point in points if point.number not in self._workers]
        if new:
            self._evaluate_workers(new)
        return [self._workers[point.number] for point in points]

    def _evaluate_averages(self, numbers: Sequence[int]) -> None:
        """Evaluate average models, each on one rank, and share the results."""
        rank, size, table = self._fabric.rank, self._fabric.size, self._table
        mine: list[Array] = []
        for place, number in enumerate(numbers):
            self._form_average(number)
            if place % size == rank:
                mine.append(self._mean.copy())
        norms = [float(np.linalg.norm(x)) for x in mine]
        results = self._fabric.gather([*zip(self._evaluated(mine), norms, strict=True)])
        for place, number in enumerate(numbers):
            result, norm = results[place % size][place // size]
            table.loss_of_mean[number] = result.loss
            table.loss_error[number] = result.error
            table.accuracy_of_mean[number] = result.accuracy
            table.norm_of_mean[number] = norm
            if self._scope.identical:
                table.local_loss[number] = result.loss
                table.local_accuracy[number] = result.accuracy
            margin = self._scope.measure.margin(result.loss, result.accuracy)
            self._average[number] = float(margin)

    def _form_average(self, number: int) -> None:
        """Compute the model to evaluate at a point, and record this rank's metrics."""
        candidate, model = self._candidates[number], self._models[number]
        mean, table, size = self._mean, self._table, self._fabric.size
        if candidate.holders:
            counts = model.steps == candidate.steps
            divisor = candidate.holders
        else:
            counts = self._serves or not self._scope.servers
            divisor = 1 if self._scope.servers else size  # servers' parts add up
        np.copyto(mean, model.x if counts else 0.0)
        self._fabric.average(mean)
        mean *= size / divisor
        table.time[number] = candidate.time
        table.copy_time[number], table.copy_steps[number] = model.time, model.steps
        if self._serves:
            return
        if candidate.holders and not counts:  # this rank had that model earlier
            table.copy_steps[number] = candidate.steps
            table.distance_squared[number] = 0.0
        else:
            difference = model.x - mean
            table.distance_squared[number] = float(difference @ difference)

    def _evaluate_workers(self, numbers: Sequence[int]) -> None:
        table, scope = self._table, self._scope
        if not self._serves:
            results = self._evaluated([self._models[number].x for number in numbers])
            table.local_loss[numbers] = local_losses(results)
            table.local_accuracy[numbers] = [result.accuracy for result in results]
        own = scope.measure.margin(
            table.local_loss[numbers], table.local_accuracy[numbers]
        )
        workers = self._fabric.size - scope.servers
        medians = self._fabric.agree(
            own, lambda all_: median_margin(np.array(all_[:workers]))
        )
        self._workers.update(zip(numbers, medians.tolist(), strict=True))

    def _evaluated(self, models: Sequence[Array]) -> list[Evaluation]:
        """Evaluate host models, `TOGETHER` at a time, on the problem's device."""
        results: list[Evaluation] = []
        for start in range(0, len(models), TOGETHER):
            some = models[start : start + TOGETHER]
            if self._like is not None:
                on_device = [np.empty_like(self._like) for _ in some]
                for model, place in zip(some, on_device, strict=True):
                    copy(model, place)
                some = on_device
            results += self._problem.evaluate(some, self._scope.extent.sample)
        return results
