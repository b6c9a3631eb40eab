"""A trial's worker of several MPI ranks: its leader's side, and its members' loop.

The leader draws the worker's mini-batch, and every rank computes the gradient of an
equal slice. Members do only the arithmetic: the leader's emulated time and slowdown
are those of the group's slowest rank.

In shared memory, the members read the leader's vector ``x`` directly. An algorithm that
computes its gradient elsewhere, as SGP does at its de-biased model, needs a copy.

The leader records the trace. Its transfers and waits within the group count as
``group``, but as ``compute`` if its gradients leave no core for the helper thread. Only
the leader evaluates snapshots, unless the trial has ``measure.shared_sample``.
In a server's group, only the leader serves, and the members are idle.
"""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from enum import IntEnum
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.mpi.group_vectors import SharedGroupVectors
from dsgd_bench.plugins import loader
from dsgd_bench.problems import Batches, Evaluation, Problem, sharing
from dsgd_bench.problems.base import BatchSequence, ReadyCallback, step_setter
from dsgd_bench.spec.seeding import seed_global_generators
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.checkpoint import Arrays
from dsgd_bench.trial.accumulation import Accumulator, needs_accumulator
from dsgd_bench.trial.ballast import add_ballast, strip_ballast, trained_problem
from dsgd_bench.trial.groups.group_buckets import (
    GroupBuckets,
    GroupLeader,
    bucket_length,
    part_length,
)
from dsgd_bench.trial.loading import BatchLoader, worker_batches
from dsgd_bench.trial.rank_meter import RankMeter
from dsgd_bench.trial.resuming import sync_buffers
from dsgd_bench.trial.scoring.evaluation_team import RankTeam
from dsgd_bench.trial.warm_up import warming_up

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.group import RankGroup


class Command(IntEnum):
    """A leader's request to its members."""

    GRADIENT = 1
    GRADIENT_IN_PARTS = 2
    LEAVE = 3
    START_METER = 4
    STOP_METER = 5
    EVALUATE = 6
    END_WARM_UP = 7
    EVALUATE_IN_GROUP = 8
    SHARE_BUFFERS = 9


UNTIMED_COMMANDS = (
    Command.START_METER,
    Command.STOP_METER,
    Command.EVALUATE,
    Command.EVALUATE_IN_GROUP,
    Command.SHARE_BUFFERS,
)

IN_PLACE = 16
"""Flag of a gradient's command: the members read `GroupGradient.leader_model`."""

ACCUMULATE = 32
"""Flag of a gradient's command: it has several micro-batches."""


class GroupCpuMeter:
    """The `RankMeter` of a group, which the leader starts and stops on all members."""

    def __init__(self, group: "RankGroup") -> None:
        self._group, self._meter = group, RankMeter(group.gather_world)

    def start(self) -> None:
        """Start measuring."""
        if self._group.index == 0:
            self._group.exchange(Command.START_METER)
        self._meter.start()

    def stop(self) -> dict[str, float]:
        """Return the trace variables, with the largest values of any member."""
        if self._group.index == 0:
            self._group.exchange(Command.STOP_METER)
        variables = self._meter.stop()
        own = variables["core_wait"], variables["compilations"]
        waits, compilations = zip(*self._group.exchange(*own), strict=True)
        return variables | {"core_wait": max(waits), "compilations": max(compilations)}


class GroupGradient:
    """The ranks that compute one worker's gradients; the constructor is collective.

    Parameters
    ----------
    group : RankGroup
        The ranks, with their `vectors` set.
    batch : int
        The mini-batch size of the whole worker.

    Attributes
    ----------
    leader_model : array of shape (dim,) or None
        The algorithm's initial vector, if the group shares memory. A gradient at this
        vector needs no broadcast.
    longest_loading : float
        The longest time that a member took to load its slice of the latest gradient.
    """

    def __init__(self, group: "RankGroup", batch: int) -> None:
        self.group = group
        self.meter = GroupCpuMeter(group)
        self.longest_loading = 0.0
        self._batch = group.leader_array(batch, np.intp)
        self.leader_model: Array | None = None
        if isinstance(group.vectors, SharedGroupVectors):
            like = group.vectors.model
            self.leader_model = group.leader_array(like.size, like.dtype)
        self.indices: NDArray[np.intp] = self._batch.reshape(group.size, -1)[
            group.index
        ]

    def own_slices(self, batches: Batches) -> BatchSequence:
        """Return the `indices` of any step, so that they can be prefetched."""
        group = self.group
        return lambda step: batches.indices(step).reshape(group.size, -1)[group.index]

    def start(self, command: int, step: int, x: Array, batch: NDArray[np.intp]) -> None:
        """On the leader, have the members begin their slices of a gradient."""
        with self.group.timed():
            self._batch[:] = batch
            if x is self.leader_model:
                self.group.exchange(command | IN_PLACE, step)
                self.group.count_bytes(x)
            else:
                self.group.exchange(command, step)
                self.group.share(x)

    def mean_loss(self, loss: float, loading: float = 0.0) -> float:
        """End a gradient whose buckets are averaged, and return the mean loss."""
        with self.group.timed():
            losses, loadings = zip(*self.group.exchange(loss, loading), strict=True)
        self.longest_loading = max(loadings)
        return float(sum(losses) / len(losses))

    def evaluate(
        self, trial: Trial, problem: Problem, x: Array, stop: Callable[[], bool] | None
    ) -> Evaluation:
        """Evaluate the leader's `x` on the ranks of all groups; collective."""
        group = self.group
        if group.index == 0:
            group.exchange(Command.EVALUATE)
        team = RankTeam(group.world_rank, trial.mpi_ranks, group.gather_world, stop)
        return self._evaluate_in(team, trial, problem, x)

    def evaluate_in_group(self, trial: Trial, problem: Problem, x: Array) -> Evaluation:
        """Evaluate the leader's `x`, which has no ballast, on this group's ranks."""
        group = self.group
        if group.index == 0:
            group.exchange(Command.EVALUATE_IN_GROUP)
            x = add_ballast(problem, x)
        team = RankTeam(group.index, group.size, group.fabric.gather)
        return self._evaluate_in(team, trial, problem, x)

    def _evaluate_in(
        self, team: RankTeam, trial: Trial, problem: Problem, x: Array
    ) -> Evaluation:
        self.group.vectors.broadcast(x)
        model, measure = strip_ballast(problem, x), trial.measure
        trained = trained_problem(problem)
        return sharing.evaluate(
            trained, model, measure.sample, team, measure.validation_sample
        )

    def share_buffers(self, problem: Problem, saved: Arrays) -> Arrays:
        """Call `sync_buffers` on the group's ranks, with the leader's `saved`."""
        group = self.group
        if group.index == 0:
            group.exchange(Command.SHARE_BUFFERS)
        own = sync_buffers(problem, group.fabric.gather(saved)[0], group.index)
        return {
            name: x for part in group.fabric.gather(own) for name, x in part.items()
        }

    def end_warm_up(self) -> None:
        """On the leader, have the members undo the effects of the gradients so far."""
        self.group.exchange(Command.END_WARM_UP)

    def dismiss(self, *, finished: bool) -> None:
        """On the leader, end the members' `follow`."""
        self.group.exchange(Command.LEAVE, finished)

    def follow(self, trial: Trial, problem: Problem, rank: int) -> bool:
        """On a member, compute gradients on request; return the leader's `finished`."""
        group, next_step = self.group, -1
        g = group.vectors.gradient
        length = bucket_length(trial.problem, g)
        member = _MemberGradient(self, trial, problem, rank)
        warm_up = ExitStack()
        warm_up.enter_context(warming_up(trained_problem(problem), group.device))
        while True:
            command, step = map(int, group.exchange(0)[0])
            if command == Command.END_WARM_UP:
                warm_up.close()
                next_step = -1
                continue
            if command == Command.LEAVE:
                return bool(step)
            if command in UNTIMED_COMMANDS:
                self._follow_untimed(command, trial, problem)
                continue
            if step != next_step and loader.is_pinned(trial.problem.kind):
                # Leaders use the streams up to `trial.ranks`.
                seed_global_generators(trial.seed, 1 + trial.ranks + rank, step)
            next_step = step + 1
            x = self.leader_model if command & IN_PLACE else None
            if x is None:
                group.share(x := group.vectors.model)
            member.loading = 0.0
            in_parts = command & ~(IN_PLACE | ACCUMULATE) == Command.GRADIENT_IN_PARTS
            buckets = GroupBuckets(group, g, part_length(g) if in_parts else length)
            report = buckets if in_parts or length < g.size else None
            with np.errstate(all="ignore"), buckets:
                if member.accumulator and command & ACCUMULATE:
                    loss = member.accumulator.gradient(member, step, x, g, report)
                else:
                    loss = member(step, x, g, report)
            self.mean_loss(loss, member.loading)

    def _follow_untimed(self, command: int, trial: Trial, problem: Problem) -> None:
        if command == Command.START_METER:
            self.meter.start()
        elif command == Command.STOP_METER:
            self.meter.stop()
        elif command == Command.SHARE_BUFFERS:
            self.share_buffers(trained_problem(problem), {})
        elif command == Command.EVALUATE_IN_GROUP:
            with np.errstate(all="ignore"):
                self.evaluate_in_group(trial, problem, self.group.vectors.model)
        else:
            with suppress(sharing.EvaluationStoppedError), np.errstate(all="ignore"):
                self.evaluate(trial, problem, self.group.vectors.model, None)


class _MemberGradient:
    """A member's `MicroBatchGradient`, which adds up its seconds of `loading`."""

    def __init__(
        self, shared: GroupGradient, trial: Trial, problem: Problem, rank: int
    ) -> None:
        self._problem, self._rank = problem, rank
        self._set_step = step_setter(problem)
        self._loader = BatchLoader.of(trial, problem, shared.group.fabric, rank)
        self.loading = 0.0
        self.accumulator: Accumulator | None = None
        if needs_accumulator(trial):
            self.accumulator = Accumulator(problem, trial.compute.accumulation)
        self._indices: BatchSequence = lambda _: shared.indices
        if self._loader or self.accumulator:  # the leader shares only one micro-batch
            worker = rank // shared.group.size
            batches = worker_batches(trial, problem, worker, trial.ranks)
            self._indices = shared.own_slices(batches)

    def __call__(
        self, index: int, x: Array, out: Array, ready: ReadyCallback | None
    ) -> float:
        if self._set_step is not None:
            self._set_step(self._rank, index)
        if self._loader is not None:
            self.loading += self._loader.load(index, self._indices)
        return self._problem.gradient(x, self._indices(index), out, ready)


class GroupWorker(GroupLeader):
    """The `GroupLeader` of MPI ranks."""

    def __init__(
        self,
        trial: Trial,
        problem: Problem,
        fabric: Fabric,
        state: CheckpointState | None,
        group_gradient: GroupGradient,
    ) -> None:
        super().__init__(trial, problem, fabric, state)
        self._group_gradient = group_gradient
        self._indices = group_gradient.own_slices(self._batches)
        self._problem_spec = trial.problem
        self._parts: list[slice] = []
        self._group_seconds = 0.0

    def initial_model(self) -> Array:
        """Return the initial model, in memory that the members can read if possible."""
        x, shared = self.problem.initial(), self._group_gradient.leader_model
        if shared is None:
            return x
        shared[:] = x
        return shared

    def _begin(self, x: Array, ready: ReadyCallback | None) -> tuple["RankGroup", int]:
        step, shared = self._gradients[0], self._group_gradient
        self._group_seconds = self.fabric.ledger.training.group
        command = Command.GRADIENT_IN_PARTS if ready else Command.GRADIENT
        if self._accumulator is None:
            shared.start(command, step, x, self._batches.indices(step))
        else:
            first = self._batches.indices(self._accumulation * step)
            shared.start(command | ACCUMULATE, step, x, first)
        self._parts.clear()
        length = part_length(x) if ready else bucket_length(self._problem_spec, x)
        return shared.group, length

    def _compute(
        self,
        step: int,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Compute this rank's slice, and keep its parts for `_abandon`."""
        if ready is None:
            return super()._compute(step, x, indices, out)

        def keep_and_report(part: slice) -> None:
            self._parts.append(part)
            ready(part)

        return super()._compute(step, x, indices, out, keep_and_report)

    def _abandon(self, x: Array, out: Array, report: ReadyCallback | None) -> None:
        """Average the remaining buckets, since members finish every gradient."""
        if report is not None:
            if not self._parts:  # only the arithmetic reveals the members' buckets
                with self.fabric.ledger.in_group():
                    indices = self._group_gradient.indices
                    first = self._accumulation * self._gradients[0]
                    self._compute(first, x, indices, out, lambda _: None)
            for part in self._parts:
                if part.stop == self._buckets.ready_from:
                    report(part)
        self._buckets.flush()
        self._mean_loss(self.loss)

    def _mean_loss(self, loss: float) -> float:
        loss = self._group_gradient.mean_loss(loss)
        if self._loader is not None:
            longest = self._group_gradient.longest_loading
            self._loader.count_members(longest, self._group_seconds)
        return loss
