"""Training with regular pauses, for checkpoints and for evaluation per epoch.

A pause is a stop and a resume, which the contract ``resumes`` makes exact: the ranks
end their steps, the messages in flight arrive, and the algorithm starts again from its
state. The clock runs until the last message has arrived, so that no communication is
free. It stands still while the checkpoint is written and the model is evaluated.

A checkpoint is written before any evaluation, and replaces the previous one only when
all ranks have written it. A synchronous algorithm may pause up to one period after
``checkpoint_interval``. Of the local models, only those of the control are evaluated.

A persistent straggler begins no step that would end after the next evaluation is due. A
random delay cannot be foreseen, so a pause waits for it.
"""

import math
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

from msgspec import structs

from dsgd_bench import arrays
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import BudgetSpec
from dsgd_bench.trace.checkpoint import Arrays, Checkpoint
from dsgd_bench.trace.progress import RowLog
from dsgd_bench.trial.plan import ITERATE, SegmentEnd, SegmentPlan, pack_model
from dsgd_bench.trial.scoring.epoch_evaluation import EpochEvaluation
from dsgd_bench.trial.scoring.evaluation import TimedModel
from dsgd_bench.trial.segments import SegmentResult

EVALUATED_MODEL = "evaluated model"
"""Name of the saved model to evaluate, if it may differ from the algorithm's."""

ROUNDING_DIGITS = 9
"""Decimals to which multiples of ``measure.evaluate_every`` are rounded."""


class PausedTraining(SegmentPlan):
    """The plan of a trial that `Trial.pauses`: one segment up to each pause."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        trial, runtime, fabric = self._trial, self.runtime, self.fabric
        problem, folder = runtime.problem, runtime.folder
        self._due: int | None = None  # gradients of all workers at the next evaluation
        self._epochs: EpochEvaluation | None = None
        if trial.measure.evaluate_every:
            score, saver = partial(runtime.score, fabric), runtime.model_saver
            self._epochs = EpochEvaluation(trial, problem, fabric, score, folder, saver)
        if self.saves and trial.pauses:
            self._row_log = RowLog(folder, fabric.rank)
        if (saved := self._checkpoint) is not None:
            fabric.ledger.open(saved.step, saved.elapsed)  # resets the warm-up's counts
            if self._epochs is not None:
                self._epochs.restore(saved.evaluations)

    def training(self) -> AbstractContextManager[None]:
        """Record nothing between the segments, where the clock stands still."""
        return nullcontext()

    def advance(self) -> bool:
        """Evaluate the models if it is time; a stopped evaluation will be repeated."""
        fabric, stop = self.fabric, self.runtime.stop
        if self._epochs is not None:
            self._evaluate_if_due(self._epochs)
            self.evaluations = self._epochs.table
        if self._is_complete:
            return False
        if not self._has_run:  # every run makes progress
            return True
        return not fabric.agree(fabric.rank == 0 and stop is not None and stop(), any)

    def run_segment(self) -> None:
        """Train until the next pause, and replace the checkpoint."""
        fabric, start_offset = self.fabric, self.fabric.clock_offset()
        with self._recording():
            self._run_until(self._next_pause())
        self._free_restored_state()
        offsets = start_offset, fabric.clock_offset()
        end = SegmentEnd.agree(fabric, self.result.final.time, offsets)
        steps = self.result.final.steps
        trained = self._is_exhausted(self.count_gradients(steps), end.elapsed)
        state = pack_model(self.result.final) if trained else self._export_state()
        state = self._copy_to_host(state)
        if self.saves:
            self._save(state, end, trained=trained)
        self._end_segment(state, end, trained=trained)

    def end_training(self) -> bool:
        """Return whether the training is complete; the last pause has saved it."""
        final, self.is_saved = self._current_model(), self.saves
        self.result = SegmentResult(final, final.time, CheckpointState())
        return self._is_complete

    @property
    def _is_complete(self) -> bool:
        saved, epochs = self._checkpoint, self._epochs
        return bool((epochs and epochs.ends_early) or (saved and saved.trained))

    def _next_pause(self) -> BudgetSpec:
        """Return the budget up to the next evaluation or checkpoint."""
        trial, budget = self._trial, self._budget
        if self._due is not None:
            samples = self._due * trial.mean_step_batch
            samples = min(samples, budget.samples or samples)
            budget = structs.replace(budget, samples=samples)
        if (end := self._next_checkpoint_time()) < math.inf:
            budget = structs.replace(budget, seconds=min(end, budget.seconds or end))
        return budget

    def _evaluate_if_due(self, epochs: EpochEvaluation) -> None:
        saved = self._checkpoint
        if saved is not None and not saved.trained:
            evaluated = self.count_gradients(epochs.table.copy_steps[-1])
            self._due = self._next_evaluation(evaluated)
            if self.count_gradients(saved.step) < self._due:
                return
        model, is_final = self._current_model(), saved is not None and saved.trained
        gradients = self.count_gradients(model.steps)
        epoch = gradients * self._trial.mean_step_batch / self.runtime.problem.samples
        epochs.evaluate(model, epoch, is_final=is_final)
        self._due = self._next_evaluation(gradients)

    def _next_evaluation(self, evaluated: int) -> int:
        """Return the gradients at the next evaluation, given those at the last one."""
        every, batch = self._trial.measure.evaluate_every, self._trial.mean_step_batch
        samples = self.runtime.problem.samples
        passed = math.floor(round(evaluated * batch / samples / every, ROUNDING_DIGITS))
        epochs = round((passed + 1) * every, ROUNDING_DIGITS)
        return max(evaluated + 1, math.ceil(epochs * samples / batch))

    def _current_model(self) -> TimedModel:
        if self._checkpoint is None:
            return TimedModel(arrays.to_host(self.runtime.problem.initial()), 0, 0.0)
        return saved_model(self._checkpoint)

    def _export_state(self) -> Arrays:
        """Return the arrays that the next segment and an evaluation need."""
        state = super()._export_state()
        if (
            loader.is_pinned(self._trial.algorithm.kind)
            or self._trial.compute.parameters
            or self._trial.measure.average_window
        ):
            state |= pack_model(self.result.final, EVALUATED_MODEL)
        return state


def saved_model(checkpoint: Checkpoint) -> TimedModel:
    """Return the model to evaluate at a checkpoint."""
    x = checkpoint.arrays.get(EVALUATED_MODEL, checkpoint.arrays["model"])
    iterate = checkpoint.arrays.get(ITERATE)
    return TimedModel(x, checkpoint.step, checkpoint.elapsed, iterate)
