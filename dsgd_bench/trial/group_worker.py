"""A trial's worker of several MPI ranks: its leader's side, and its members' loop.

The leader draws the worker's mini-batch, and every rank computes the gradient of an
equal slice. Members do only the arithmetic: the leader's emulated time and slowdown
are those of the group's slowest rank.
"""

from collections.abc import Callable
from enum import IntEnum
from functools import partial
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.host.cpu_contention import CpuMeter
from dsgd_bench.plugins import loader
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import ReadyCallback, step_setter
from dsgd_bench.spec.seeding import seed_global_generators
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial.worker import TrialWorker

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.group import RankGroup


class Command(IntEnum):
    """A leader's request to its members."""

    GRADIENT = 1
    GRADIENT_IN_PARTS = 2
    LEAVE = 3
    START_METER = 4
    STOP_METER = 5


class GroupCpuMeter:
    """The `CpuMeter` of a group, which the leader starts and stops on all members."""

    def __init__(self, group: "RankGroup") -> None:
        self._group, self._meter = group, CpuMeter(group.gather_world)

    def start(self) -> None:
        """Start measuring."""
        if self._group.index == 0:
            self._group.exchange(Command.START_METER)
        self._meter.start()

    def stop(self) -> dict[str, float]:
        """Return the trace variables, with the longest wait of any member."""
        if self._group.index == 0:
            self._group.exchange(Command.STOP_METER)
        variables = self._meter.stop()
        waits = self._group.exchange(variables["core_wait"])
        return variables | {"core_wait": max(wait for wait, _ in waits)}


class GroupGradient:
    """The ranks that compute one worker's gradients; the constructor is collective.

    Parameters
    ----------
    group : RankGroup
        The ranks, with their `vectors` set.
    batch : int
        The mini-batch size of the whole worker.
    """

    def __init__(self, group: "RankGroup", batch: int) -> None:
        self.group = group
        self.meter = GroupCpuMeter(group)
        self._batch = group.shared_indices(batch)
        self.indices: NDArray[np.intp] = self._batch.reshape(group.size, -1)[
            group.index
        ]

    def start(
        self, command: Command, step: int, x: Array, batch: NDArray[np.intp]
    ) -> None:
        """On the leader, have the members begin their slices of a gradient."""
        with self.group.timed():
            self._batch[:] = batch
            self.group.exchange(command, step)
            self.group.share(x)

    def finish(self, g: Array | None, loss: float) -> float:
        """Average `g`, unless that was done in parts, and return the mean loss."""
        group = self.group
        with group.timed():
            if g is not None:
                group.average(g)
            return sum(each for each, _ in group.exchange(loss)) / group.size

    def dismiss(self, *, finished: bool) -> None:
        """On the leader, end the members' `follow`."""
        self.group.exchange(Command.LEAVE, finished)

    def follow(self, trial: Trial, problem: Problem, rank: int) -> bool:
        """On a member, compute gradients on request; return the leader's `finished`."""
        group, next_step = self.group, -1
        x, g = group.vectors.model, group.vectors.gradient
        set_step = step_setter(problem)
        while True:
            command, step = map(int, group.exchange(0)[0])
            if command == Command.LEAVE:
                return bool(step)
            if command == Command.START_METER:
                self.meter.start()
                continue
            if command == Command.STOP_METER:
                self.meter.stop()
                continue
            if step != next_step and loader.is_pinned(trial.problem.kind):
                # Leaders use the streams up to `trial.ranks`.
                seed_global_generators(trial.seed, 1 + trial.ranks + rank, step)
            next_step = step + 1
            if set_step is not None:
                set_step(rank, step)
            group.share(x)
            in_parts = command == Command.GRADIENT_IN_PARTS
            ready = partial(group.average, g) if in_parts else None
            with np.errstate(all="ignore"):
                loss = problem.gradient(x, self.indices, g, ready)
            self.finish(None if in_parts else g, loss)


class GroupWorker(TrialWorker):
    """The `TrialWorker` of a leader, whose gradients are means over its group."""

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
        self._indices = lambda _: group_gradient.indices

    def gradient(
        self, x: Array, out: Array, ready: ReadyCallback | None = None
    ) -> float:
        """Compute the group's gradient; a part is `ready` once it is averaged."""
        if ready is None:
            self._start(Command.GRADIENT, x)
            self.loss = self._group_gradient.finish(out, super().gradient(x, out))
            return self.loss
        group = self._group_gradient.group

        def average_and_notify(part: slice) -> None:
            with group.timed():
                group.average(out, part)
            ready(part)

        self._start(Command.GRADIENT_IN_PARTS, x)
        loss = super().gradient(x, out, average_and_notify)
        self.loss = self._group_gradient.finish(None, loss)
        return self.loss

    def interruptible_gradient(
        self, x: Array, out: Array, interrupted: Callable[[float], bool]
    ) -> bool:
        """Compute the group's gradient; members finish even an abandoned one."""
        self._start(Command.GRADIENT, x)
        is_complete = super().interruptible_gradient(x, out, interrupted)
        loss = self._group_gradient.finish(out, self.loss)
        if is_complete:
            self.loss = loss
        return is_complete

    def _start(self, command: Command, x: Array) -> None:
        step = self._gradients[0]
        self._group_gradient.start(command, step, x, self._batches.indices(step))
