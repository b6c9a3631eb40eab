"""The plan of a trial's segments, with their recording and their checkpoints."""

import gc
import math
import platform
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, cast

import numpy as np
from msgspec import structs

from dsgd_bench import arrays, trace
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.checkpoint_state import INCOMPLETE, CheckpointState
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.spec.memory import SnapshotBudget
from dsgd_bench.spec.trial import BudgetSpec
from dsgd_bench.trace.checkpoint import BUFFER_PREFIX, Arrays, Checkpoint
from dsgd_bench.trace.evaluations import Evaluations
from dsgd_bench.trace.progress import RowLog
from dsgd_bench.trial.budget import gradient_limit
from dsgd_bench.trial.resuming import (
    OPTIMIZER_REMEDY,
    PAUSE_REMEDY,
    StartingPoint,
    sync_buffers,
)
from dsgd_bench.trial.runtime import AnyShardWriter, Runtime
from dsgd_bench.trial.scoring.evaluation import TimedModel, uses_grid_steps
from dsgd_bench.trial.scoring.snapshot_budget import count_possible_snapshots
from dsgd_bench.trial.scoring.snapshots import Snapshots
from dsgd_bench.trial.segments import Segment, SegmentResult
from dsgd_bench.trial.worker import Recorder

if TYPE_CHECKING:
    from dsgd_bench.trace.segments import Segments

ClockOffsets = tuple[tuple[float, float], tuple[float, float]]
"""`Fabric.clock_offset` before and after a run segment."""

ITERATE = "evaluated iterate"
"""Name of `TimedModel.iterate` in a checkpoint."""


def pack_model(model: TimedModel, name: str = "model") -> Arrays:
    """Return the checkpoint arrays of a model that is yet to be evaluated."""
    if model.iterate is None:
        return {name: model.x}
    return {name: model.x, ITERATE: model.iterate}


class SegmentEnd(NamedTuple):
    """A rank's time origin on rank 0's clock, and the run time that all ranks share."""

    origin: float
    elapsed: float

    @classmethod
    def agree(
        cls, fabric: Fabric, seconds: float, offsets: ClockOffsets
    ) -> "SegmentEnd":
        """Return the end of the last rank, given this rank's own end; collective."""
        origin = fabric.ledger.origin - (offsets[0][0] + offsets[1][0]) / 2
        return cls(origin, fabric.agree((origin, origin + seconds), _span))


def _span(intervals: list[tuple[float, float]]) -> float:
    starts, ends = zip(*intervals, strict=True)
    return float(max(ends) - min(starts))


class SegmentPlan:
    """One rank's training as a single segment; subclasses add pauses or failures.

    The constructor and the public methods are collective.

    Attributes
    ----------
    result : SegmentResult
        The result of the whole training, once it has ended.
    snapshots : Snapshots or None
        Models kept for evaluation; None if they are evaluated during the run, or if
        only the final model is.
    evaluations : Evaluations or None
        The results, if the plan has evaluated the models itself.
    memberships : Segments or None
        The members over time, if the workers re-formed.
    saves, is_saved : bool
        Whether checkpoints are written, and whether one has the final model.
    """

    result: SegmentResult
    evaluations: Evaluations | None = None
    memberships: "Segments | None" = None

    all_reduces = ""
    """See `Checkpoint.all_reduces`."""

    def __init__(
        self,
        runtime: Runtime,
        fabric: Fabric,
        shard: AnyShardWriter,
        start: StartingPoint,
        snapshot_budget: SnapshotBudget | None,
    ) -> None:
        self.runtime, self.fabric, self.shard = runtime, fabric, shard
        self._start, self._checkpoint = start, start.checkpoint
        self._trial = trial = runtime.trial
        self._budget = trial.budget.in_samples(trial.problem, trial.mpi_ranks)
        algorithm = ALGORITHMS[trial.algorithm.kind]
        servers = algorithm.servers(trial.algorithm.settings, fabric.size)
        self.workers = fabric.size - servers
        self.snapshots: Snapshots | None = None
        self._record: Recorder | None = None
        if runtime.live is not None:
            self._record = partial(runtime.live.record, fabric.rank)
        elif snapshot_budget and snapshot_budget.kept:
            self.snapshots = self._create_snapshots(snapshot_budget)
            self._record = self.snapshots.record
        self.saves = start.resumes and isinstance(shard, trace.ShardWriter)
        self.is_saved = self._has_run = False
        self._unsaved_end: SegmentEnd | None = None
        self._row_log: RowLog | None = None
        if saved := start.checkpoint:
            names = [name for name in saved.arrays if name.startswith(BUFFER_PREFIX)]
            self._sync_buffers({name: saved.arrays.pop(name) for name in names})
        self.start_offset = fabric.clock_offset()

    def training(self) -> AbstractContextManager[None]:
        """Return the context around all segments."""
        return self._recording()

    def advance(self) -> bool:
        """Do the work that precedes the next segment; return False if there is none."""
        return not self._has_run

    def run_segment(self) -> None:
        """Run the next segment."""
        self._run_until(self._trial.budget)

    def end_training(self) -> bool:
        """Return whether the training is complete, and save it if it was stopped."""
        fabric, result = self.fabric, self.result
        offsets = self.start_offset, fabric.clock_offset()
        stopped = fabric.agree(result.stopped, any)
        if self.saves and stopped:
            self._start.check_restart_advanced(fabric)
            state = {k: arrays.to_host(x) for k, x in result.state.export().items()}
            self._save(state, SegmentEnd.agree(fabric, result.elapsed, offsets))
        elif self.saves and not self._trial.failures.reforms:
            self._unsaved_end = SegmentEnd.agree(fabric, result.final.time, offsets)
        # The evaluation needs the memory of the optimizer's and the algorithm's state.
        self.result = structs.replace(result, state=CheckpointState())
        return not stopped

    def save_final_model(self, min_seconds: float = 0.0) -> None:
        """Spare the next run a complete training, if it took at least `min_seconds`."""
        if (end := self._unsaved_end) and end.elapsed >= min_seconds:
            self._save(pack_model(self.result.final), end, trained=True)
            self._unsaved_end, self.is_saved = None, True

    def count_gradients(self, steps: float) -> int:
        """Return the sum of all workers' `steps`."""
        return int(self.fabric.agree(steps, lambda counts: sum(counts[: self.workers])))

    def _run_until(self, limits: BudgetSpec) -> None:
        slowed = self.runtime.with_slow_links(self.fabric)
        segment = Segment(self.runtime, slowed, self._restore_state())
        self.result = segment.run(limits, self._record, self.snapshots)
        self._has_run = True

    def _is_exhausted(self, gradients: int, elapsed: float) -> bool:
        """Return whether the trial's own budget is used up."""
        budget, epoch = self._budget, self.runtime.problem.samples
        limit = gradient_limit(budget, self.workers, self._trial.mean_step_batch, epoch)
        return gradients >= limit or elapsed >= (budget.seconds or math.inf)

    def _next_checkpoint_time(self) -> float:
        elapsed = self._checkpoint.elapsed if self._checkpoint else 0.0
        return math.nextafter(elapsed + self._trial.checkpoint_seconds, math.inf)

    def _free_restored_state(self) -> None:
        if self._checkpoint is not None:
            self._checkpoint.arrays.clear()  # free them, although `_start` may hold it

    def _export_state(self) -> Arrays:
        """Return the arrays that the segment after a pause needs."""
        state = self.result.state.export()
        if self.fabric.agree(INCOMPLETE in state, any):
            raise ConfigError(
                f"optimizer {self._trial.optimizer.kind} would lose state at every "
                f"pause: {OPTIMIZER_REMEDY}, or {PAUSE_REMEDY}"
            )
        return state

    @staticmethod
    def _copy_to_host(state: Arrays) -> Arrays:
        """Return copies, because the next segment may reuse the arrays' memory."""
        return {name: np.array(arrays.to_host(x)) for name, x in state.items()}

    def _end_segment(
        self, state: Arrays, end: SegmentEnd, *, trained: bool = False
    ) -> None:
        """Keep `state` for the segment after a pause, and free this one's vectors."""
        self.shard.end_segment(end.origin)
        steps = self.result.final.steps
        self._checkpoint = Checkpoint(
            steps,
            end.elapsed,
            state,
            {},
            np.empty(0),
            trained=trained,
        )
        del self.result
        if self.fabric.kind == "mpi":
            gc.collect()  # reference cycles may hold the vectors
        else:
            self.runtime.free_unused_models(self.fabric)
        self.fabric.reclaim()

    def _sync_buffers(self, saved: Arrays) -> Arrays:
        """Call `sync_buffers` on each rank of this worker."""
        if group := self.runtime.group_gradient:
            return group.share_buffers(self.runtime.problem, saved)
        return sync_buffers(self.runtime.problem, saved)

    def _restore_state(self) -> CheckpointState:
        if (saved := self._checkpoint) is None:
            return CheckpointState()
        return CheckpointState(saved.step, saved.elapsed, saved.arrays)

    @contextmanager
    def _recording(self) -> Iterator[None]:
        """Record the steps of a block that sets `result`, and check its markers."""
        trial, fabric, shard = self._trial, self.fabric, self.shard
        # Divergence is a valid result.
        with np.errstate(all="ignore"), self.runtime.measure_cpus(fabric, shard):
            with shard.recording():
                yield
            result = self.result
            shard.drained = fabric.ledger.drained()
            if result.markers is not None and not fabric.agree(result.stopped, any):
                shard.drained |= result.markers.check(fabric)
                shard.markers = result.markers.readings
            if trial.marks_gradients and not trial.failures.reforms:
                x = result.final.x  # markers are only a sample of it
                if not (result.stopped or np.isfinite([x.min(), x.max()]).all()):
                    shard.drained["marker_model_error"] = np.inf

    def _create_snapshots(self, allowed: SnapshotBudget) -> Snapshots:
        budget, saved = self._trial.budget, self._checkpoint
        by_time = budget == BudgetSpec(seconds=budget.seconds)
        snapshots = Snapshots(
            self.runtime.problem.initial(),
            allowed.kept,
            target_loss=self._trial.measure.target_loss,
            duration=budget.seconds if by_time else None,
            scarce=allowed.limited,
            averaged=self._trial.measure.average_window > 0,
            grid_steps=uses_grid_steps(self._trial),
        )
        if saved is not None:
            columns = dict(zip(COLUMN_NAMES, saved.rows.T, strict=True))
            snapshots.unpack(saved.copies, columns["start"] + columns["duration"] / 2)
        elif self.fabric.kind == "mpi":
            epoch = self.runtime.problem.samples
            snapshots.prefault(count_possible_snapshots(self._trial, epoch))
        return snapshots

    def _save(self, state: Arrays, end: SegmentEnd, *, trained: bool = False) -> None:
        """Replace the checkpoint; collective."""
        self._write_checkpoint(state, end, trained=trained)
        self._publish_checkpoint()

    def _write_checkpoint(
        self, state: Arrays, end: SegmentEnd, *, trained: bool = False
    ) -> None:
        """Write this rank's part of the next checkpoint.

        It records an interruption, which only a run that resumes from it will see.
        """
        fabric, folder, log = self.fabric, self.runtime.folder, self._row_log
        checkpoint = cast(trace.ShardWriter, self.shard).checkpoint(
            state | self._sync_buffers({}),
            self.snapshots.pack() if self.snapshots else {},
            elapsed=end.elapsed,
            origin=end.origin,
            interruption={
                "seconds": end.elapsed,
                "stopped_utc": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
                "host": platform.node(),
            },
            first_row=log.logged.rows if log else 0,
        )
        table = vars(self.evaluations) if self.evaluations else {}
        checkpoint = structs.replace(
            checkpoint, trained=trained, evaluations=table, all_reduces=self.all_reduces
        )
        trace.checkpoint.write(
            folder, fabric.rank, checkpoint, trial=trial_id(self._trial), log=log
        )

    def _publish_checkpoint(self) -> None:
        self.fabric.barrier()
        if self.fabric.rank == 0:
            trace.checkpoint.publish(self.runtime.folder)
        self.fabric.barrier()
