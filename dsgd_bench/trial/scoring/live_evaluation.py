"""Online evaluation during a simulated trial, at no cost in virtual time.

Every rank reports each model that it yields. Just before the first model after a grid
time (`trace.grid`) is stored, the stored models are exactly those that existed at that
time. They are kept only while the target search may still need them. No event is
scheduled, so evaluation does not change the simulation.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, fields, replace

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.problems import Evaluation, Problem
from dsgd_bench.spec.target_margins import average_margins, local_margins
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace import grid
from dsgd_bench.trace.evaluations import Evaluations
from dsgd_bench.trace.time_to_target import median_worker
from dsgd_bench.trial.budget import step_limits
from dsgd_bench.trial.scoring.evaluation import (
    MODELS_PER_PASS,
    EvaluationSettings,
    TimedModel,
    copy_to_local,
    metric_sign,
    store_local,
    uses_grid_steps,
)
from dsgd_bench.trial.scoring.evaluation_limits import choose_limits
from dsgd_bench.trial.scoring.model_saver import ModelSaver
from dsgd_bench.trial.scoring.outdated_copies import current_copies
from dsgd_bench.trial.scoring.target_search import (
    BLOCK_RATIO,
    EvaluationPoint,
    TargetSearch,
)

FRAMES_BYTES = 256 * 2**20
"""Memory limit up to which the search may keep more than `measure.snapshots` frames."""


@dataclass
class _Frame:
    """The models of all ranks at one time, their steps, and when each was yielded.

    The time of an absent worker is NaN. `missed` has the synchronous steps that each
    rank missed while it was absent.
    """

    models: Array
    steps: NDArray[np.int64]
    times: NDArray[np.float64]
    missed: NDArray[np.int64]

    def copy(self) -> "_Frame":
        return _Frame(*(array.copy() for array in vars(self).values()))

    def living(self, workers: int) -> slice | NDArray[np.intp]:
        """Return an index of the workers that have a model."""
        is_absent = np.isnan(self.times[:workers])
        return np.flatnonzero(~is_absent) if is_absent.any() else slice(workers)


def frame_capacity(trial: Trial, problem: Problem) -> int:
    """Return the maximum number of frames that the target search keeps."""
    if not trial.measure.has_target or trial.measure.evaluate_every:
        return 0
    if not choose_limits(trial.measure, problem, 0.0).sample:
        needed = math.ceil(math.log2(BLOCK_RATIO) * grid.TIMES_PER_OCTAVE) + 3
    else:  # a block is an interval of the loss curve
        needed = 2 * grid.TIMES_PER_OCTAVE
    nbytes = trial.ranks * problem.dimension * problem.dtype.itemsize
    return min(needed, max(4, trial.measure.snapshots, FRAMES_BYTES // nbytes))


class LiveEvaluation:
    """`target_search.Evaluator` that all simulated ranks of a trial share.

    Parameters
    ----------
    all_reduce_seconds : float
        Time needed to compute the average model; NaN if no all-reduce is needed.
    search_limit : float, optional
        Marks a run of a hyperparameter search, and ends it after this many seconds.
        Such a run needs only the time to target, so its loss curve is coarse.
    saver : ModelSaver, optional
        Receives the final model and the models that meet the target.
    """

    batch = 1

    def __init__(
        self,
        trial: Trial,
        problem: Problem,
        all_reduce_seconds: float,
        search_limit: float | None = None,
        saver: ModelSaver | None = None,
    ) -> None:
        self._trial, self._problem, self._saver = trial, problem, saver
        self._metric_sign = metric_sign(problem)
        self.all_reduce_seconds = all_reduce_seconds
        self._settings = settings = EvaluationSettings.for_trial(
            trial, all_reduce_seconds
        )
        ranks, measure = trial.ranks, trial.measure
        self._workers = ranks - settings.servers
        self._budget_rounds = min(
            step_limits(trial, self._workers, problem.samples), default=math.inf
        )
        self._limits = choose_limits(measure, problem, 0.0)
        self._latest = _Frame(
            np.zeros((ranks, problem.dimension), problem.dtype),
            np.zeros(ranks, np.int64),
            np.zeros(ranks),
            np.zeros(ranks, np.int64),
        )
        self._capacity = frame_capacity(trial, problem)
        self._uses_grid_steps = uses_grid_steps(trial)
        self._search_limit = search_limit
        self.may_end_early = measure.stop_at_target or search_limit is not None
        self._diverged = False
        self._absent: set[int] = set()
        self._has_own_blocks = measure.has_target and not self._limits.sample
        self._time, self._due, self._count = 0.0, 0.0, 0
        self._interval, self._reached = -1, -1
        self._frames: dict[EvaluationPoint, _Frame] = {}
        self._final: EvaluationPoint | None = None
        self._results: dict[EvaluationPoint, Evaluations] = {}
        self._medians: dict[EvaluationPoint, float] = {}
        self._search = TargetSearch(
            self,
            cheap=not self._limits.sample,
            all_reduce_seconds=settings.all_reduce_seconds,
            smooth=measure.average_window > 0,
        )

    def record(
        self, rank: int, x: Array, steps: int, time: float, *_unused: float
    ) -> bool:
        """Store the model that a rank has yielded; return False, as no time passes."""
        if self._uses_grid_steps and not grid.is_grid_step(steps):
            return False
        if time > self._due:
            self._pass_grid_time(time)
        self._time, latest = time, self._latest
        latest.models[rank], latest.steps[rank], latest.times[rank] = x, steps, time
        return False

    def remove(self, rank: int, time: float) -> None:
        """Discard the model of a failed worker; it counts again once it records one."""
        if time > self._due:
            self._pass_grid_time(time)
        self._latest.models[rank] = self._latest.times[rank] = math.nan
        self._absent.add(rank)

    def admit(self, rank: int, missed: int) -> None:
        """Note the number of synchronous steps that a returning worker has missed."""
        self._latest.missed[rank] = missed
        self._absent.remove(rank)

    def _pass_grid_time(self, time: float) -> None:
        self._visit(self._due)
        self._due = grid.time_after(time)

    def is_decided(self) -> bool:
        """Return whether the trial has met its target, diverged or passed its limit."""
        if self._search_limit is not None and self._time > self._search_limit:
            return True
        return self._search.done or self._diverged

    def finish(self, fabric: Fabric, final: TimedModel) -> Evaluations:
        """Evaluate the final models and return this rank's results; collective."""
        table = fabric.agree(final, self._evaluate_final)
        columns = [getattr(table, field.name) for field in fields(table)]
        return Evaluations(*(c[:, fabric.rank] if c.ndim == 2 else c for c in columns))

    def _evaluate_final(self, finals: list[TimedModel]) -> Evaluations:
        end, latest = max(final.time for final in finals), self._latest
        if self._due < end or not self._count:
            self._visit(self._due)
        for rank, final in enumerate(finals):
            latest.models[rank] = final.x
            latest.steps[rank], latest.times[rank] = final.steps, final.time
        latest.times[list(self._absent)] = math.nan
        self._final = EvaluationPoint(self._count, end)
        self._visit(end)
        if finals[0].iterate is not None:
            iterates = np.array([final.iterate for final in finals])
            self._store_distances(self._results[self._final], iterates)
        rows = [self._results[point] for point in sorted(self._results)]
        names = [field.name for field in fields(Evaluations)]
        return Evaluations(*(np.array([getattr(r, n) for r in rows]) for n in names))

    @np.errstate(all="ignore")
    def _store_distances(self, row: Evaluations, iterates: Array) -> None:
        """Store the consensus distance of the final iterates; see `TimedModel`."""
        living = self._latest.living(self._workers)
        if self._settings.servers:
            mean = iterates[self._workers :].sum(axis=0)
        else:
            mean = iterates[living].mean(axis=0)
        deviations = iterates[living] - mean
        row.distance_squared[living] = np.einsum("ij,ij->i", deviations, deviations)

    def _visit(self, time: float) -> None:
        """Handle a time at which the stored models were the current ones."""
        point = EvaluationPoint(self._count, time)
        if self._settings.identical and point != self._final:
            latest = self._latest
            reached = int(
                (latest.steps + latest.missed)[latest.living(self._workers)].min()
            )
            if reached == self._reached:
                return
            self._reached = reached
        self._count += 1
        frames = self._frames
        frames[point] = self._latest
        on_curve = self._evaluate_curve(point)
        if self._settings.measure.has_target and not self._search.done:
            if on_curve or self._search.ends_block(point):
                self._search.advance(list(frames))
                frames.clear()
            elif len(frames) >= self._capacity:
                for dropped in list(frames)[1:-1:2]:
                    del frames[dropped]
            frames[point] = self._latest.copy()
        else:
            frames.clear()

    def _evaluate_curve(self, point: EvaluationPoint) -> bool:
        """Evaluate a point if it is the first after an interval of the loss curve."""
        trial, steps = self._trial, float(self._latest.steps[: self._workers].sum())
        progress = max(
            steps / self._workers / self._budget_rounds,
            point.time / (trial.budget.seconds or math.inf),
        )
        if self._interval <= 0 < progress:
            training_samples = steps / progress * trial.mean_step_batch
            self._limits = choose_limits(trial.measure, self._problem, training_samples)
        intervals = self._limits.intervals(trial.measure)
        interval = min(math.floor(progress * intervals + 1e-9), intervals - 1)
        if point == self._final:
            interval = intervals
        passed = range(self._interval + 1, interval + 1)
        self._interval = max(self._interval, interval)
        if self._search_limit is not None and self._has_own_blocks:
            passed = passed if interval in (0, intervals) else range(0)
        if self._search_limit is None and any(
            self._limits.includes_workers(k, intervals) for k in passed
        ):
            self.worker_margins([point])
        elif passed:
            self.average_margins([point])
        return bool(passed)

    def average_margins(self, points: Sequence[EvaluationPoint]) -> list[float]:
        for point in points:
            if point not in self._results:
                row, mean = self._evaluate_average(point)
                self._results[point] = row
                self._offer_average(point, mean)
                self._diverged |= not np.isfinite(row.loss_of_mean)
        measure, rows = self._settings.measure, self._results
        return [float(average_margins(measure, vars(rows[p]))) for p in points]

    def worker_margins(self, points: Sequence[EvaluationPoint]) -> list[float]:
        averages = self.average_margins(points)
        if self._settings.identical:
            return averages
        for point in points:
            if point not in self._medians:
                self._medians[point] = self._evaluate_workers(point)
        return [self._medians[point] for point in points]

    @np.errstate(all="ignore")  # divergence is a valid result
    def _evaluate_average(self, point: EvaluationPoint) -> tuple[Evaluations, Array]:
        """Return a row of scalars and arrays of shape (ranks,), and the average."""
        frame = self._frames[point]
        living = frame.living(self._workers)
        steps, times = frame.steps.astype(np.float64), frame.times.copy()
        models = frame.models[living]
        ahead = np.zeros(len(models))
        if self._settings.identical and point != self._final:
            ahead = (steps + frame.missed)[living]
            ahead -= ahead.min()
            mean = models[ahead == 0].mean(axis=0)
            steps[living] -= ahead
        elif self._settings.servers:
            mean = frame.models[self._workers :].sum(axis=0)
        elif self._settings.shared_replicas and point != self._final:
            mean = models[current_copies(times[living], steps[living])].mean(axis=0)
        else:
            mean = models.mean(axis=0)
        (result,) = self._problem.evaluate([mean], self._limits.sample)
        row = replace(
            Evaluations.empty(len(steps)),
            time=np.array(point.time),
            copy_time=times,
            copy_steps=steps,
            loss_of_mean=np.array(result.loss),
            loss_error=np.array(result.error),
            accuracy_of_mean=np.array(result.accuracy),
            norm_of_mean=np.array(np.linalg.norm(mean)),
            validation_loss_of_mean=np.array(result.validation_loss),
            metric_of_mean=np.array(result.metric),
            metric_sign=np.array(self._metric_sign),
        )
        deviations = models - mean
        squared = np.einsum("ij,ij->i", deviations, deviations)
        row.distance_squared[living] = np.where(ahead, 0.0, squared)
        if self._settings.identical:
            copy_to_local(row, living, result)
        return row, mean

    def _offer_average(self, point: EvaluationPoint, x: Array) -> None:
        """Pass the average model of a point that has been evaluated to the saver."""
        if self._saver is not None and self.average_margins([point])[0] <= 0.0:
            self._saver.offer("average", point.number, x)
        if self._saver is not None and point == self._final:
            self._saver.offer("final", point.number, x)

    @np.errstate(all="ignore")
    def _evaluate_workers(self, point: EvaluationPoint) -> float:
        """Evaluate a sample of the workers' models; return their median margin.

        The sample is evenly spaced in the order of steps taken, so that it represents
        stragglers in proportion, whichever ranks they are.
        """
        frame, row = self._frames[point], self._results[point]
        ranks = np.arange(self._workers)[frame.living(self._workers)]
        stride = max(1, len(ranks) // self._limits.workers)
        ranks = ranks[np.argsort(frame.steps[ranks], kind="stable")[::stride]]
        models = list(frame.models[ranks])
        results: list[Evaluation] = []
        for start in range(0, len(models), MODELS_PER_PASS):
            batch = models[start : start + MODELS_PER_PASS]
            results += self._problem.evaluate(batch, self._limits.sample)
        store_local(row, ranks, results)
        margins = local_margins(self._settings.measure, vars(row))[ranks]
        median = int(median_worker(margins))
        if self._saver is not None and margins[median] <= 0.0:
            self._saver.offer("worker", point.number, models[median])
        return float(margins[median])
