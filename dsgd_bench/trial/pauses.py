"""Training with regular pauses, for checkpoints and for evaluation per epoch.

A pause is a stop and a resume, which the contract ``resumes`` makes exact: the ranks
end their steps, the messages in flight arrive, and the algorithm starts again from its
state. The clock runs until the last message has arrived, so that no communication is
free. It stands still while the checkpoint is written and the model is evaluated.

A checkpoint is written before any evaluation, and replaces the previous one only when
all ranks have written it. A synchronous algorithm may pause up to one period after
``checkpoint_interval``. Of the local models, only those of the control are evaluated.
"""

import gc
import math
from collections.abc import Callable
from typing import TYPE_CHECKING

import numpy as np
from msgspec import Struct, structs

from dsgd_bench import arrays, trace
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.checkpoint_state import INCOMPLETE
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.plugins import loader
from dsgd_bench.problems import Problem
from dsgd_bench.spec.trial import BudgetSpec, Trial
from dsgd_bench.trace.checkpoint import Arrays, Checkpoint
from dsgd_bench.trial.budget import gradient_limit
from dsgd_bench.trial.checkpoint_saver import CheckpointSaver, SegmentEnd
from dsgd_bench.trial.scoring.epoch_evaluation import EpochEvaluation
from dsgd_bench.trial.scoring.evaluation import TimedModel
from dsgd_bench.trial.scoring.snapshot_budget import free_unused_models

if TYPE_CHECKING:
    from dsgd_bench.trial.segments import TimedPhaseResult

EVALUATED_MODEL = "evaluated model"
"""Name of the saved model of a plug-in, which may yield another than it was given."""

PAUSE_REMEDY = "remove measure.evaluate_every and measure.checkpoint_interval"

ROUNDING_DIGITS = 9
"""Decimals to which multiples of ``measure.evaluate_every`` are rounded."""


class PauseTimes(Struct, frozen=True):
    """The pauses of a trial with `epoch` samples per epoch; counts are of gradients."""

    trial: Trial
    workers: int
    epoch: int

    @property
    def _budget(self) -> BudgetSpec:
        return self.trial.budget.in_samples(self.trial.problem, self.trial.mpi_ranks)

    def epochs(self, gradients: int) -> float:
        """Convert the gradients of all workers to epochs."""
        return gradients * self.trial.step_batch / self.epoch

    def next_evaluation(self, evaluated: int) -> int:
        """Return the count at which the evaluation after that at `evaluated` is due."""
        every, batch = self.trial.measure.evaluate_every, self.trial.step_batch
        passed = math.floor(round(self.epochs(evaluated) / every, ROUNDING_DIGITS))
        epochs = round((passed + 1) * every, ROUNDING_DIGITS)
        return max(evaluated + 1, math.ceil(epochs * self.epoch / batch))

    def limits(self, due: int | None, elapsed: float) -> BudgetSpec:
        """Return the budget up to the next pause, given the next evaluation if any."""
        budget, interval = self._budget, self.trial.measure.checkpoint_interval
        if due is not None:
            samples = due * self.trial.step_batch
            budget = structs.replace(
                budget, samples=min(samples, budget.samples or samples)
            )
        if interval and self.trial.network is None:
            end = math.nextafter(elapsed + interval, math.inf)
            budget = structs.replace(budget, seconds=min(end, budget.seconds or end))
        return budget

    def is_exhausted(self, gradients: int, elapsed: float) -> bool:
        """Return whether the trial's own budget is used up."""
        budget, batch = self._budget, self.trial.step_batch
        limit = gradient_limit(budget, self.workers, batch, self.epoch)
        return gradients >= limit or elapsed >= (budget.seconds or math.inf)


class PausedTraining(Struct, frozen=True):
    """One rank's training of a trial that `Trial.pauses`.

    Attributes
    ----------
    trial, problem, fabric
        The trial, its problem and this rank's fabric.
    shard : ShardWriter or MemoryShardWriter
        Records all run segments.
    train : callable
        Runs a timed phase from a checkpoint, or from the start, up to a budget.
    stop : callable or None
        Called on rank 0; returns whether to stop before the budget is exhausted.
    saver : CheckpointSaver or None
        Saves the state at each pause; None if the trial cannot resume.
    epochs : EpochEvaluation or None
        Evaluates the models; None if the pauses are only for checkpoints.
    """

    trial: Trial
    problem: Problem
    fabric: Fabric
    shard: trace.ShardWriter | trace.MemoryShardWriter
    train: Callable[[Checkpoint | None, BudgetSpec], "TimedPhaseResult"]
    stop: Callable[[], bool] | None
    saver: CheckpointSaver | None
    epochs: EpochEvaluation | None

    @property
    def _schedule(self) -> PauseTimes:
        spec, ranks = self.trial.algorithm, self.trial.ranks
        servers = ALGORITHMS[spec.kind].servers(spec.settings, ranks)
        return PauseTimes(self.trial, ranks - servers, self.problem.samples)

    def run(self, state: Checkpoint | None) -> TimedModel | None:
        """Train to the end, and return the final model; None if stopped. Collective.

        Raises
        ------
        EvaluationStoppedError
            If the trial is stopped during an evaluation, which its next run repeats.
        """
        if self.epochs is not None and state is not None:
            self.epochs.restore(state.evaluations)
        has_trained = False
        while True:
            due = self._evaluate_if_due(state)
            ends_early = self.epochs is not None and self.epochs.ends_early
            if ends_early or (state is not None and state.trained):
                return self._model(state)
            if has_trained and self._is_stop_requested():
                return None
            limits = self._schedule.limits(due, state.elapsed if state else 0.0)
            state, has_trained = self._train_until_pause(state, limits), True
            self._free_segment()

    def _free_segment(self) -> None:
        """Free the vectors of the last segment, which reference cycles may hold."""
        if self.fabric.kind == "mpi":
            gc.collect()
        elif self.fabric.rank == 0:  # simulated ranks share a process
            free_unused_models(self.problem)
        self.fabric.reclaim()

    def _model(self, state: Checkpoint | None) -> TimedModel:
        if state is None:
            return TimedModel(arrays.to_host(self.problem.initial()), 0, 0.0)
        return saved_model(state)

    def _gradients(self, steps: float) -> int:
        workers = self._schedule.workers
        return int(self.fabric.agree(steps, lambda counts: sum(counts[:workers])))

    def _is_stop_requested(self) -> bool:
        asks = self.fabric.rank == 0 and self.stop is not None and self.stop()
        return self.fabric.agree(asks, any)

    def _evaluate_if_due(self, state: Checkpoint | None) -> int | None:
        """Evaluate the models if it is time; return the next evaluation's count."""
        epochs, schedule = self.epochs, self._schedule
        if epochs is None:
            return None
        if state is not None and not state.trained:
            due = schedule.next_evaluation(self._gradients(epochs.table.copy_steps[-1]))
            if self._gradients(state.step) < due:
                return due
        model, is_final = self._model(state), state is not None and state.trained
        gradients = self._gradients(model.steps)
        epochs.evaluate(model, schedule.epochs(gradients), is_final=is_final)
        return schedule.next_evaluation(gradients)

    def _train_until_pause(
        self, state: Checkpoint | None, limits: BudgetSpec
    ) -> Checkpoint:
        """Run a segment and save its checkpoint; return the state, without records."""
        fabric, start_offset = self.fabric, self.fabric.clock_offset()
        result = self.train(state, limits)
        if state is not None:
            state.arrays.clear()  # free them, although the callers still hold the state
        offsets = start_offset, fabric.clock_offset()
        end, step = (
            SegmentEnd.agree(fabric, result.final.time, offsets),
            result.final.steps,
        )
        trained = self._schedule.is_exhausted(self._gradients(step), end.elapsed)
        saved = {"model": result.final.x.copy()} if trained else self._copy(result)
        if self.saver is not None:
            evaluations = vars(self.epochs.table) if self.epochs else None
            self.saver.save(saved, end, trained=trained, evaluations=evaluations)
        self.shard.end_segment(end.origin)
        return Checkpoint(step, end.elapsed, saved, {}, np.empty(0), trained=trained)

    def _copy(self, result: "TimedPhaseResult") -> Arrays:
        """Copy the state to the host, since the next segment may reuse its memory."""
        state = result.state.export()
        if self.fabric.agree(INCOMPLETE in state, any):
            raise ConfigError(
                f"optimizer {self.trial.optimizer.kind} would lose state at every "
                "pause: keep only tensors, numbers, strings, lists and dicts in its "
                f"state, or {PAUSE_REMEDY}"
            )
        if loader.is_pinned(self.trial.algorithm.kind):
            state[EVALUATED_MODEL] = result.final.x
        return {name: np.array(arrays.to_host(array)) for name, array in state.items()}


def saved_model(checkpoint: Checkpoint) -> TimedModel:
    """Return the model to evaluate at a checkpoint."""
    x = checkpoint.arrays.get(EVALUATED_MODEL, checkpoint.arrays["model"])
    return TimedModel(x, checkpoint.step, checkpoint.elapsed)


def check_pausable(trial: Trial) -> None:
    """Raise `ConfigError` if pauses would change the training of a plug-in."""
    if not (trial.pauses and loader.is_pinned(trial.algorithm.kind)):
        return
    from dsgd_bench.trial import resume_probe  # lazy: it imports the simulator

    if resume_probe.loses_state(trial):
        raise ConfigError(
            f"algorithm {trial.algorithm.kind} would lose state at every pause: "
            f"{resume_probe.REMEDY}, or {PAUSE_REMEDY}"
        )
