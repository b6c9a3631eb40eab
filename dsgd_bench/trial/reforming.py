"""Re-forming: the algorithm restarts on the living workers at a failure or return.

No process dies. At an event the workers end the steps that they have begun and close
their generators, which drains all exchanges. The state of the failed workers is then
discarded, and the members of the next segment stall. They keep only their portable
state (`CheckpointState.keep`), which newcomers copy from survivors.

Roll-back needs no run of its own: the analysis computes it from a trace without
failures.

Trackers, residuals and other state that depends on the set of workers start anew, and
graphs are rebuilt. The global batch shrinks with the workers. On MPI, a stall lasts at
least as long as the ranks really need to regroup.
"""

import math
from collections.abc import Mapping
from contextlib import ExitStack, nullcontext
from itertools import chain, islice
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array
from dsgd_bench.config.validation.failure_checks import schedule_of
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.checkpoint_state import INCOMPLETE, CheckpointState
from dsgd_bench.exchanges.event_stop import EventStop
from dsgd_bench.exchanges.state_transfer import copy_to_newcomers
from dsgd_bench.fabric import slow_links
from dsgd_bench.fabric.base import DivisibleFabric, Fabric
from dsgd_bench.slowdowns.failures import Change
from dsgd_bench.trace.segments import SegmentRow, Segments
from dsgd_bench.trial.ballast import add_ballast
from dsgd_bench.trial.budget import Budget, StepBudget, gradient_limit
from dsgd_bench.trial.plan import SegmentPlan
from dsgd_bench.trial.resuming import OPTIMIZER_REMEDY
from dsgd_bench.trial.scoring.evaluation import TimedModel
from dsgd_bench.trial.segments import Segment, SegmentResult
from dsgd_bench.trial.worker import Membership, Recorder, TrialWorker

ROWS = "segments"
"""Name of the checkpoint array with a rank's `SegmentRow` records."""

HEARTBEAT_SECONDS = 0.5
"""Longest sleep in a stall on MPI, where the watchdog expects progress."""


class _Report(NamedTuple):
    """The outcome of a segment on one rank, or combined over its members.

    Attributes
    ----------
    began, end : float
        Seconds at which the stall ended, and at which the exchanges were drained.
    gradients : int
        Steps that the workers have taken since the start of the trial.
    batches : int
        Position of the first batch that nobody has drawn; see `Batches.renumber`.
    stopped, exhausted : bool
        Whether a stop was requested, and whether the budget has ended the trial.
    """

    began: float = math.inf
    end: float = 0.0
    gradients: int = 0
    batches: int = 0
    stopped: bool = False
    exhausted: bool = False

    @classmethod
    def combine(cls, reports: list["_Report"]) -> "_Report":
        began, end, gradients, batches, stopped, exhausted = zip(*reports, strict=True)
        ended = any(stopped), any(exhausted)
        return cls(min(began), max(end), sum(gradients), max(batches), *ended)


class MemberSegment(Segment):
    """A segment between two events, on one of its members; also its own budget.

    Parameters
    ----------
    fabric : Fabric
        The fabric over the members, with any slow links.
    membership : Membership
        The members, and their position in the order of samples.
    stall_end : float
        Seconds at which the stall ends, unless an event or the budget comes first.

    Attributes
    ----------
    last_second, last_step : float
        The time or the algorithm's step at which the next event happens.
    event_stop : EventStop, optional
        Needed if synchronous workers stop at a time.
    began : float
        Seconds at which this rank was ready to take its first step.
    exhausted : bool
        Whether the trial's budget ended the segment on this rank.
    """

    def __init__(
        self, run: "Reforming", fabric: Fabric, membership: Membership, stall_end: float
    ) -> None:
        super().__init__(run.runtime, fabric, run.state)
        self._run, self.membership, self._stall_end = run, membership, stall_end
        self.last_second = self.last_step = math.inf
        self.event_stop: EventStop | None = None
        self.began, self.exhausted = math.inf, False

    def _count_earlier_gradients(self, workers: int) -> int:
        super()._count_earlier_gradients(workers)  # the members meet here
        return self._run.report.gradients

    def _adjust(self, budget: Budget, worker: TrialWorker) -> StepBudget:
        """Return a budget that also ends a worker's steps at the next event."""
        worker.on_abandon = budget.announce_stop
        self._budget = budget
        self._missed = worker.state.step - self._fabric.ledger.steps
        return self

    @property
    def epochs(self) -> float:
        """Epochs completed by all ranks together, as far as this rank knows."""
        return self._budget.epochs

    @property
    def _deadline(self) -> float:
        return min(self.last_second, self._run.budget_seconds)

    def allows_step(self, steps: int, elapsed: float) -> bool:
        """Return whether to take another step, given this rank's steps and seconds."""
        if self._stall_end > self._deadline:
            return False
        steps += self._missed
        if not self._budget.allows_step(steps, elapsed):
            self.exhausted = True
            return False
        if self.event_stop is not None:
            return self.event_stop.allows_step(is_due=elapsed >= self.last_second)
        return elapsed < self.last_second and steps < self.last_step

    def _start_clock(
        self, x: Array, worker: TrialWorker, record: Recorder | None
    ) -> float:
        """Wait for the end of the stall, record `x`, and return the elapsed seconds."""
        run, ledger = self._run, worker.fabric.ledger
        record = record or (lambda *_: False)
        if not run.is_clock_running:
            self.began = run.report.end
            record(x, ledger.steps, self.began, math.nan, 0.0)
            run.start_clock()
            return self.began
        self._stall(run.report.end, min(self._stall_end, self._deadline))
        self.began = ledger.elapsed()
        record(x, ledger.steps, self.began, math.nan, ledger.training.snapshot)
        self._fabric.barrier()
        return ledger.reopen()

    def _stall(self, start: float, end: float) -> None:
        fabric = self._fabric
        if fabric.kind == "mpi":
            for time in np.arange(start, end, HEARTBEAT_SECONDS)[1:].tolist():
                fabric.pause(max(0.0, time - fabric.ledger.elapsed()))
                fabric.barrier()
        fabric.pause(max(0.0, end - fabric.ledger.elapsed()))


class Reforming(SegmentPlan):
    """The plan of a trial with failures: one segment up to each failure or return.

    Attributes
    ----------
    rows : list of SegmentRow
        This rank's records of the segments so far.
    report : _Report
        The outcome of the latest segment, which is the same on all ranks.
    state : CheckpointState
        The state from which this rank starts its next segment.
    """

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        trial, workers = self._trial, self.workers
        self._world = world = cast(DivisibleFabric, self.fabric)
        self._schedule, self._live = schedule_of(trial), self.runtime.live
        self._servers = tuple(range(workers, world.size))
        budget = trial.budget.in_samples(trial.problem, trial.mpi_ranks)
        batch, epoch = trial.step_batch, self.runtime.problem.samples
        self._budget_gradients = gradient_limit(budget, workers, batch, epoch)
        self.budget_seconds = trial.budget.seconds or math.inf
        self.is_clock_running = False
        self._model: Array | None = None
        self._iterate: Array | None = None  # see `TimedModel`

        self.state = state = self._restore_state()
        world.ledger.steps = state.step
        world.ledger.exchanges.clear()  # those of the warm-up
        self.report = self._agree(_Report(end=state.elapsed))
        self.rows = [*map(SegmentRow.from_floats, state.saved.get(ROWS, ()))]
        if self.rows:
            state.step = self.rows[-1].first_step + self.rows[-1].steps
        first = Change(0.0, (), (), tuple(range(workers)))
        changes = chain([first], self._schedule.changes(), [None])
        resumed = max(0, len(self.rows) - 1)
        self._changes = islice(changes, resumed, None)
        self._following = next(self._changes)

    def advance(self) -> bool:
        """Return whether another event follows; if not, set the `result`."""
        world, report = self._world, self.report
        if not self.is_clock_running:
            return True
        if self._following is not None and not self._has_ended():
            self.runtime.free_unused_models(world)
            return True
        if self._model is None:  # a use of a failed worker's model must show
            self._model = np.full_like(self.runtime.problem.initial(), math.nan)
            if self._trial.measure.average_window:
                self._iterate = self._model
        state = CheckpointState()
        state.arrays = {**self.state.saved, ROWS: np.array(self.rows, float)}
        final = TimedModel(self._model, world.ledger.steps, report.end, self._iterate)
        self.result = SegmentResult(final, report.end, state, report.stopped)
        self.shard.segment_rows = self.rows
        self.memberships = world.agree(self.rows, Segments.from_rows)
        return False

    def run_segment(self) -> None:
        """Run the segment after the next event, or resume it if it has a row."""
        change, self._following = cast(Change, self._following), next(self._changes)
        world, start = self._world, self.report.end
        members, steps = change.living + self._servers, world.ledger.steps
        is_resumed = bool(self.rows) and not self.is_clock_running
        if not is_resumed:
            is_member, joins = world.rank in members, world.rank in change.returned
            self.rows.append(SegmentRow(start, 0.0, start, is_member, joins, 0, 0, 0))
        if not is_resumed and world.rank in change.failed:
            self._discard_state()
        everybody = len(members) == world.size
        with nullcontext(world) if everybody else world.subgroup(members) as fabric:
            report = _Report()
            if fabric is not None:
                report = self._take_part(fabric, change)
            elif not self.is_clock_running:
                self.start_clock()
            world.wait_idle()
            self.report = self._agree(report)
            if fabric is not None:
                self._keep(self.state)
        world.reclaim()
        row = self.rows[-1]
        self.rows[-1] = row._replace(
            stall=row.stall if is_resumed else self.report.began - start,
            end=self.report.end,
            steps=row.steps + world.ledger.steps - steps,
        )

    def start_clock(self) -> None:
        """Start the clocks of all ranks, including the absent ones; collective."""
        self._world.barrier()
        self._world.ledger.open(self._world.ledger.steps, self.report.end)
        self.is_clock_running = True

    def _has_ended(self) -> bool:
        report = self.report
        is_spent = report.gradients >= self._budget_gradients
        is_late = report.end >= self.budget_seconds
        return report.stopped or report.exhausted or is_spent or is_late

    def _agree(self, report: _Report) -> _Report:
        world = self._world
        gradients = world.ledger.steps if world.rank < self.workers else 0
        return world.agree(report._replace(gradients=gradients), _Report.combine)

    def _discard_state(self) -> None:
        self.state, self._model, self._iterate = CheckpointState(), None, None
        if self._live is not None:
            self._live.remove(self._world.rank, self.report.end)

    def _keep(self, state: CheckpointState) -> None:
        """Copy the arrays that outlive a segment, whose shared memory is freed."""
        arrays = state.export() if self.report.stopped else state.export_portable()
        saved = {name: array.copy() for name, array in arrays.items()}
        if not self.report.stopped:
            # A plug-in's model may be outside the state.
            model = self._model if self._iterate is None else self._iterate
            saved["model"] = add_ballast(self.runtime.exchanged, cast(Array, model))
        row = self.rows[-1]
        steps = self._world.ledger.steps - sum(past.steps for past in self.rows[:-1])
        self.state = CheckpointState(row.first_step + steps, saved=saved)

    def _take_part(self, fabric: Fabric, change: Change) -> _Report:
        """Run a segment as one of its members, and return the outcome."""
        members, workers = change.living + self._servers, len(change.living)
        linked = fabric
        if self._trial.network is None:  # else the simulated network has them
            links = slow_links.links_among(self._trial.slowdown.links, members)
            linked = slow_links.with_slow_links(fabric, links)
        stall_end = self._regroup(linked, change) if self.is_clock_running else 0.0
        membership = Membership(members, self.rows[-1].sample_offset)
        segment = MemberSegment(self, linked, membership, stall_end)
        following = self._following
        with fabric.ledger.renumbered(members), ExitStack() as resources:
            if following is not None and self._schedule.in_steps:
                segment.last_step = following.at
            elif following is not None:
                segment.last_second = following.at
                if ALGORITHMS[self._trial.algorithm.kind].end_together:
                    stop = resources.enter_context(EventStop(fabric, workers))
                    segment.event_stop = stop
            result = segment.run(self._trial.budget, self._record)
        self._model, self._iterate = result.final.x, result.final.iterate
        batches = membership.sample_offset + _drawn(self.state.arrays) * workers
        ended = result.stopped, segment.exhausted
        return _Report(segment.began, result.final.time, 0, batches, *ended)

    def _regroup(self, fabric: Fabric, change: Change) -> float:
        """Give the newcomers a state; return the time at which the stall ends."""
        if fabric.agree(INCOMPLETE in self.state.saved, any):
            raise ConfigError(
                f"optimizer {self._trial.optimizer.kind} would lose state when the "
                f"workers re-form: {OPTIMIZER_REMEDY}, or set failures.recovery to "
                '"rollback"'
            )
        workers, started, transfer = len(change.living), fabric.now(), 0.0
        if change.returned:
            newcomers = [change.living.index(rank) for rank in change.returned]
            self.state = copy_to_newcomers(fabric, self.state, newcomers, workers)
            transfer = fabric.agree(fabric.now() - started, max)
        state = self.state
        self.rows[-1] = self.rows[-1]._replace(
            first_step=state.step,
            sample_offset=self.report.batches - _drawn(state.saved) * workers,
        )
        if self._live is not None and self.rows[-1].joined:
            self._live.admit(self._world.rank, state.step - fabric.ledger.steps)
        return self.report.end + self._schedule.stall_seconds + transfer


def _drawn(arrays: Mapping[str, NDArray[Any]]) -> int:
    """Return the number of batches that a worker has drawn, given its state."""
    return int(arrays["gradients"][0])
