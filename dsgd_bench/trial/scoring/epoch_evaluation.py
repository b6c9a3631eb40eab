"""Evaluation per epoch: the average model on the whole validation set, during a pause.

All ranks compute the average into a vector of their own, which the algorithm never
sees, and share its evaluation. Only the results are kept.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import fields
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.problems import Evaluation, Problem
from dsgd_bench.problems.base import ACCURACY, metric_of
from dsgd_bench.spec.target_margins import average_margins, local_margins
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.evaluations import Evaluations
from dsgd_bench.trace.progress import LatestEpoch
from dsgd_bench.trace.sustained import HOLD_FACTOR, sustained_index
from dsgd_bench.trace.time_to_target import median_worker
from dsgd_bench.trial.budget import budget_epochs
from dsgd_bench.trial.scoring.evaluation import (
    BLOCK_BYTES,
    EvaluationSettings,
    TimedModel,
    copy_to_local,
    metric_sign,
    store_local,
)
from dsgd_bench.trial.scoring.evaluation_limits import SAMPLED_WORKERS

if TYPE_CHECKING:
    from dsgd_bench.trial.scoring.model_saver import ModelSaver

Scorer = Callable[[Array], Evaluation]
"""Evaluates a host vector that is equal on all ranks; collective."""


class EpochEvaluation:
    """The evaluations of one rank; `evaluate` is collective.

    Parameters
    ----------
    trial : Trial
        A trial with ``measure.evaluate_every``.
    fabric : Fabric
        Used for one all-reduce per evaluation.
    folder : Path
        The trial's folder, in which rank 0 records the latest results.
    saver : ModelSaver, optional
        Receives, on rank 0, the final model and the models that meet the target.

    Attributes
    ----------
    table : Evaluations
        The results so far.
    """

    def __init__(
        self,
        trial: Trial,
        problem: Problem,
        fabric: Fabric,
        score: Scorer,
        folder: Path,
        saver: "ModelSaver | None" = None,
    ) -> None:
        self._trial, self._problem, self._fabric = trial, problem, fabric
        self._score, self._folder = score, folder
        self._saver = None if fabric.rank else saver
        self._settings = EvaluationSettings.for_trial(trial, math.nan)
        self._workers = trial.ranks - self._settings.servers
        self.table = Evaluations.empty(0)

    def restore(self, columns: Mapping[str, Array]) -> None:
        """Continue the table of a checkpoint."""
        self.table = Evaluations(**columns)

    @property
    def ends_early(self) -> bool:
        """Whether ``measure.stop_at_target`` ends the trial at the last evaluation."""
        if not self._trial.measure.stop_at_target:
            return False
        times = self.table.time
        margins = average_margins(self._trial.measure, vars(self.table))
        strict = self._trial.measure.average_window > 0
        if (crossing := sustained_index(times, margins, strict=strict)) is None:
            return not np.isfinite(self.table.loss_of_mean[-1])
        return bool(times[-1] >= HOLD_FACTOR * times[crossing])

    @np.errstate(all="ignore")  # divergence is a valid result
    def evaluate(self, model: TimedModel, epoch: float, *, is_final: bool) -> None:
        """Add the evaluation of the models that the ranks hold after `epoch` epochs."""
        row, serves = Evaluations.empty(1), self._fabric.rank >= self._workers
        mean = self._combine(model.x)
        result = self._score(mean)
        self._store_average(row, result, mean)
        row.time[0] = row.copy_time[0] = model.time
        row.copy_steps[0] = model.steps
        if model.iterate is None:
            difference = model.x - mean
        else:
            difference = model.iterate - self._combine(model.iterate)
        if not serves:
            row.distance_squared[0] = difference @ difference
        is_control = ALGORITHMS[self._trial.algorithm.kind].control
        if self._settings.identical:
            copy_to_local(row, 0, result)
        elif is_control and self._trial.measure.has_target:
            self._evaluate_workers(row, model.x)
        self.table = _concatenate(self.table, row)
        if self._saver is not None and (is_final or self.ends_early):
            self._saver.offer("final", len(self.table.time), mean)
        self._fabric.barrier()  # a rank whose evaluation has failed never arrives
        if self._fabric.rank == 0:
            self._describe(result, epoch, model.time).write(self._folder)

    def _combine(self, x: Array) -> Array:
        """Return the model of the servers, or else the mean of the workers' models."""
        if self._settings.servers:  # their parts add up
            return self._sum(x, contributes=self._fabric.rank >= self._workers)
        return self._sum(x, contributes=True, divisor=self._workers)

    def _sum(self, x: Array, *, contributes: bool, divisor: int = 1) -> Array:
        """Return the sum of the contributing ranks' vectors, divided by `divisor`."""
        fabric = self._fabric
        if fabric.kind != "mpi":  # an all-reduce would occupy the simulated network
            own = [x] if contributes else []
            return fabric.agree(own, partial(_sum_on_host, divisor=divisor))
        total = x.copy() if contributes else np.zeros_like(x)
        length = BLOCK_BYTES // x.itemsize
        for start in range(0, x.size, length):
            fabric.average(total[start : start + length])
        total *= fabric.size / divisor
        return total

    def _store_average(self, row: Evaluations, result: Evaluation, mean: Array) -> None:
        row.loss_of_mean[0], row.loss_error[0] = result.loss, result.error
        row.accuracy_of_mean[0], row.metric_of_mean[0] = result.accuracy, result.metric
        row.validation_loss_of_mean[0] = result.validation_loss
        row.norm_of_mean[0] = np.linalg.norm(mean)
        row.metric_sign[0] = metric_sign(self._problem)
        meets_target = average_margins(self._trial.measure, vars(row))[0] <= 0.0
        if self._saver is not None and meets_target:
            self._saver.offer("average", len(self.table.time), mean)

    def _evaluate_workers(self, row: Evaluations, x: Array) -> None:
        """Evaluate the local models of a few workers.

        Each costs as much as the average model, so only the control needs this: its
        average may be far worse than its local models.
        """
        rank, measure = self._fabric.rank, self._trial.measure
        ranks = range(0, self._workers, math.ceil(self._workers / SAMPLED_WORKERS))
        results = [self._score(self._sum(x, contributes=rank == k)) for k in ranks]
        if rank in ranks:
            store_local(row, [0], [results[ranks.index(rank)]])
        sampled = Evaluations.empty(len(ranks))
        sampled.metric_sign[:] = row.metric_sign[0]
        store_local(sampled, slice(None), results)
        margins = local_margins(measure, vars(sampled))
        median = int(median_worker(margins))
        if measure.save_models and margins[median] <= 0.0:
            model = self._sum(x, contributes=rank == ranks[median])
            if self._saver is not None:
                self._saver.offer("worker", len(self.table.time), model)

    def _describe(self, result: Evaluation, epoch: float, time: float) -> LatestEpoch:
        values = {ACCURACY.name: result.accuracy}
        if metric := metric_of(self._problem):
            values[metric.name] = result.metric
        values["validation loss"] = result.validation_loss
        values["training loss"] = result.loss
        finite = {name: float(v) for name, v in values.items() if math.isfinite(v)}
        budget = budget_epochs(self._trial, self._workers, self._problem.samples)
        return LatestEpoch(
            epoch,
            time,
            budget if math.isfinite(budget) else None,
            finite if math.isfinite(result.loss) else {},
        )


def _sum_on_host(contributions: list[list[Array]], divisor: int) -> Array:
    total: Array = np.sum([x for own in contributions for x in own], axis=0) / divisor
    return total


def _concatenate(first: Evaluations, second: Evaluations) -> Evaluations:
    names = [field.name for field in fields(Evaluations)]
    return Evaluations(
        *(np.append(getattr(first, name), getattr(second, name)) for name in names)
    )
