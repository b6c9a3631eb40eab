"""The timed phase of a trial on one rank, and the warm-up before it.

The phase is one segment, or one per failure and return if the workers re-form.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
import numpy as np
from msgspec import Struct

from dsgd_bench import arrays, trace
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.termination import TerminationCounters
from dsgd_bench.fabric import slow_links
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.io import input_files
from dsgd_bench.plugins import loader
from dsgd_bench.problems import Problem
from dsgd_bench.spec.memory import SnapshotBudget
from dsgd_bench.spec.seeding import seed_global_generators
from dsgd_bench.spec.trial import BudgetSpec, ComputeSpec, SlowdownSpec, Trial
from dsgd_bench.trace.checkpoint import Checkpoint
from dsgd_bench.trial.budget import Budget, LengthenedBudget, ServerBudget, StepBudget
from dsgd_bench.trial.final_model import FinalModel
from dsgd_bench.trial.scoring.evaluation import TimedModel
from dsgd_bench.trial.scoring.snapshots import Snapshots
from dsgd_bench.trial.shared_state import SharedState
from dsgd_bench.trial.worker import Membership, Recorder, TrialWorker, run_steps

if TYPE_CHECKING:
    from dsgd_bench.trace.segments import Segments
    from dsgd_bench.trial.groups.group_worker import GroupGradient
    from dsgd_bench.trial.reforming import MemberSegment
    from dsgd_bench.trial.standard.markers.final_check import FinalMarkers
    from dsgd_bench.trial.standard.markers.marking import Marking
    from dsgd_bench.trial.standard.trial_length import TrialLength

WARM_UP_BUDGET = BudgetSpec(steps=3)
"""Budget of the untimed warm-up, which runs the same trial without slowdowns."""


class Recording(NamedTuple):
    """A rank's snapshots, if it takes any, and the receiver of its models."""

    snapshots: Snapshots | None
    record: Recorder


class TimedPhaseResult(Struct, frozen=True):
    """Result of the timed phase on one rank.

    Attributes
    ----------
    snapshots : Snapshots or None
        Models kept for evaluation; None if they were evaluated during the run, or if
        only the final model is.
    final : TimedModel
        The model after the run.
    elapsed : float
        Seconds until the end of this rank's last step.
    state : CheckpointState
        State needed to resume.
    stopped : bool
        Whether the rank was stopped before its budget was exhausted.
    segments : Segments or None
        The members over time, if the workers re-formed.
    markers : FinalMarkers or None
        What this rank's markers showed, if the gradients were marked.
    """

    snapshots: Snapshots | None
    final: TimedModel
    elapsed: float
    state: CheckpointState
    stopped: bool
    segments: "Segments | None" = None
    markers: "FinalMarkers | None" = None


class TimedPhase(Struct, frozen=True):
    """The training loop of a trial; most attributes are those of `run.TrialRun`.

    `limits` replaces the trial's budget in a phase that ends at a pause, and
    `length` replaces it in a benchmark that marks its gradients.
    """

    trial: Trial
    problem: Problem
    stop: Callable[[], bool] | None = None
    shared: SharedState | None = None
    group_gradient: "GroupGradient | None" = None
    limits: BudgetSpec | None = None
    length: "TrialLength | None" = None

    def warm_up(self, fabric: Fabric) -> None:
        """Run a few untimed steps to warm up caches, memory pages and connections."""
        if self.shared is not None or (self.length and not self.length.warms_up):
            return
        trial = msgspec.structs.replace(
            self.trial, slowdown=SlowdownSpec(), compute=ComputeSpec()
        )
        algorithm = ALGORITHMS[trial.algorithm.kind]
        worker = self._worker(trial, fabric)
        with TerminationCounters(fabric) as counters:
            steps = algorithm.start(worker.initial_model(), worker, self._settings())
            budget = self._budget(WARM_UP_BUDGET, counters, worker, algorithm)
            with np.errstate(all="ignore"):
                run_steps(steps, worker, budget, None, trial.step_batch)
            steps.close()
        fabric.reclaim()

    def run(
        self,
        fabric: Fabric,
        shard: trace.ShardWriter | trace.MemoryShardWriter,
        checkpoint: Checkpoint | None,
        recording: Recording,
    ) -> TimedPhaseResult:
        """Run the timed phase, with any slow links, until it ends or is stopped."""
        state = CheckpointState()
        if checkpoint is not None:
            state = CheckpointState(
                checkpoint.step, checkpoint.elapsed, checkpoint.arrays
            )
        snapshots, record = recording
        with shard.recording():
            if self.trial.failures.reforms:
                result = self._reform(fabric, shard, state, record)
            else:
                result = self._train(self.with_slow_links(fabric), state, record)
        shard.drained = fabric.ledger.drained()
        if result.markers is not None and not fabric.agree(result.stopped, any):
            shard.drained |= result.markers.check(fabric)
            shard.markers = result.markers.readings
        if self.trial.marks_gradients and not self.trial.failures.reforms:
            x = result.final.x  # markers are only a sample of it
            if not (result.stopped or np.isfinite([x.min(), x.max()]).all()):
                shard.drained["marker_model_error"] = np.inf
        return msgspec.structs.replace(result, snapshots=snapshots)

    def _reform(
        self,
        fabric: Fabric,
        shard: trace.ShardWriter | trace.MemoryShardWriter,
        state: CheckpointState,
        record: Recorder,
    ) -> TimedPhaseResult:
        # other trials need neither module
        from dsgd_bench.trace.segments import Segments
        from dsgd_bench.trial.reforming import Reforming

        def train(
            members: Fabric, start: CheckpointState, segment: "MemberSegment"
        ) -> tuple[TimedModel, bool]:
            result = self._train(members, start, record, segment)
            return result.final, result.stopped

        reforming = Reforming(
            self.trial,
            self.problem,
            self.shared,
            world=fabric,
            train=train,
            record=record,
        )
        final, state = reforming.run(state)
        shard.segment_rows, stopped = reforming.rows, reforming.report.stopped
        segments = fabric.agree(reforming.rows, Segments.from_rows)
        return TimedPhaseResult(None, final, final.time, state, stopped, segments)

    def _train(
        self,
        fabric: Fabric,
        state: CheckpointState,
        record: Recorder,
        segment: "MemberSegment | None" = None,
    ) -> TimedPhaseResult:
        """Run the algorithm from `state`: the whole trial, or one `segment` of it."""
        trial, algorithm = self.trial, ALGORITHMS[self.trial.algorithm.kind]
        membership = segment.membership if segment else None
        worker = self._worker(trial, fabric, state, membership)
        x = state.keep("model", worker.initial_model())
        counted = fabric.agree(state.step, lambda steps: sum(steps[: worker.workers]))
        counted = segment.gradients if segment else counted
        final_model = None
        if loader.is_pinned(trial.algorithm.kind) and not worker.serves:
            final_model = FinalModel(x, algorithm)
        if loader.is_pinned(trial.problem.kind):  # noise is independent between ranks
            seed_global_generators(trial.seed, 1 + worker.original_rank, state.step)
        marking = self._start_marking(worker, x)
        with TerminationCounters(fabric, counted) as counters:
            steps = algorithm.start(x, worker, self._settings())
            stop = self._stop_callback(fabric)
            budget = self._budget(self._limits, counters, worker, algorithm, stop=stop)
            limits = segment.restrict(budget, worker) if segment else self._fit(budget)
            start = segment.start_clock if segment else None
            batch = trial.step_batch
            elapsed = run_steps(steps, worker, limits, record, batch, start_clock=start)
            if final_model is not None:
                x = final_model.close(steps, worker.last_yielded)
            steps.close()
            drained = fabric.ledger.elapsed()
        final = TimedModel(arrays.to_host(x), fabric.ledger.steps, drained)
        markers = marking.finish(x) if marking else None
        return TimedPhaseResult(
            None, final, elapsed, state, budget.stopped, markers=markers
        )

    @property
    def _limits(self) -> BudgetSpec:
        if self.length and self.length.rounds:
            return BudgetSpec(seconds=self.length.max_seconds)
        return self.limits or self.trial.budget

    def _fit(self, budget: Budget | ServerBudget) -> StepBudget:
        """Return a budget that ends at the trial's `length`, if it is lengthened."""
        if (length := self.length) and length.rounds and isinstance(budget, Budget):
            return LengthenedBudget(
                budget, length.seconds, length.rounds, length.min_rounds
            )
        return budget

    def _start_marking(self, worker: TrialWorker, x: arrays.Array) -> "Marking | None":
        if not (self.length and self.length.marked_steps):
            return None
        from dsgd_bench.trial.standard.markers.marking import (
            Marking,  # only benchmarks need it
        )

        return Marking(self.trial, self.length.marked_steps, worker, x)

    def with_slow_links(self, fabric: Fabric) -> Fabric:
        """Add the trial's slow links to a fabric, unless they are simulated already."""
        if self.trial.network is not None:
            return fabric
        return slow_links.with_slow_links(fabric, self.trial.slowdown.links)

    def _settings(self) -> Mapping[str, Any]:
        """Return the algorithm's settings, with the paths of input files resolved."""
        settings: Mapping[str, Any] = input_files.apply_redirects(
            self.trial.algorithm.settings
        )
        return settings

    def _worker(
        self,
        trial: Trial,
        fabric: Fabric,
        state: CheckpointState | None = None,
        membership: Membership | None = None,
    ) -> TrialWorker:
        problem = self.problem
        if self.group_gradient is not None:
            from dsgd_bench.trial.groups.group_worker import GroupWorker

            return GroupWorker(trial, problem, fabric, state, self.group_gradient)
        if trial.ranks_per_worker > 1:
            from dsgd_bench.trial.groups.simulated_group import SimulatedGroupWorker

            return SimulatedGroupWorker(trial, problem, fabric, state, self.shared)
        return TrialWorker(
            trial, problem, fabric, state, self.shared, membership=membership
        )

    def _stop_callback(self, fabric: Fabric) -> Callable[[], bool] | None:
        """Return the stop callback, or None on all ranks if rank 0 has none."""
        if fabric.gather(self.stop is not None)[0]:
            return self.stop or (lambda: False)
        return None

    def recording(
        self,
        rank: int,
        checkpoint: Checkpoint | None,
        snapshot_budget: SnapshotBudget | None,
    ) -> Recording:
        """Return this rank's snapshots, if it takes any, and its model recorder."""
        if self.shared is not None and self.shared.live:
            return Recording(None, partial(self.shared.live.record, rank))
        if snapshot_budget is None or not snapshot_budget.kept:
            return Recording(None, lambda *_: False)
        measure, budget = self.trial.measure, self.trial.budget
        by_time = budget == BudgetSpec(seconds=budget.seconds)
        snapshots = Snapshots(
            self.problem.initial(),
            snapshot_budget.kept,
            target_loss=measure.target_loss,
            duration=budget.seconds if by_time else None,
            scarce=snapshot_budget.limited,
        )
        if checkpoint is not None:
            columns = dict(zip(COLUMN_NAMES, checkpoint.rows.T, strict=True))
            snapshots.unpack(
                checkpoint.copies, columns["start"] + columns["duration"] / 2
            )
        elif snapshot_budget.limited:
            snapshots.prefault()
        return Recording(snapshots, snapshots.record)

    def _budget(
        self,
        settings: BudgetSpec,
        counters: TerminationCounters,
        worker: TrialWorker,
        algorithm: Algorithm,
        *,
        stop: Callable[[], bool] | None = None,
    ) -> Budget | ServerBudget:
        batch, epoch = self.trial.step_batch, worker.problem.samples
        if worker.serves:
            return ServerBudget(batch / epoch)
        live = self.shared.live if self.shared else None
        return Budget(
            settings.in_samples(self.trial.problem, self.trial.mpi_ranks),
            counters,
            batch=batch,
            epoch=epoch,
            workers=worker.workers,
            absent=worker.absent,
            synchronous=algorithm.end_together,
            counted=not self.trial.optimizer.schedule.is_constant,
            lead=lambda: worker.lead,
            stop=stop,
            step=worker.state.step,
            announces_end=self.trial.pauses,
            expired=live.is_decided if live and live.may_end_early else None,
        )
