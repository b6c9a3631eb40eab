"""A training loop in which several ranks form one worker.

All ranks run the user's loop. The group's leader runs the algorithm, and its members
contribute their gradients and receive its model at the end of each call. The ranks of a
group meet in every call, so a rank that makes another call is detected.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, cast

import torch
from msgspec import structs

from dsgd_bench.arrays import Array
from dsgd_bench.errors import LoopError
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.mpi.group import RankGroup
from dsgd_bench.fabric.mpi.group_vectors import SharedGroupVectors
from dsgd_bench.pytorch.behavior import Behavior
from dsgd_bench.pytorch.checkpoints.gathered_state import States, collect_states
from dsgd_bench.pytorch.checkpoints.state import RankState
from dsgd_bench.pytorch.job import collectives, world
from dsgd_bench.pytorch.job.calls import BlockWatch, Call
from dsgd_bench.pytorch.job.world import Contribution
from dsgd_bench.pytorch.overlap.group_staging import MemberGradient, StagedGroupGradient
from dsgd_bench.pytorch.parameters import averaging
from dsgd_bench.pytorch.parameters.forward_hook import TrainingForwardHook
from dsgd_bench.pytorch.parameters.mirror import ParameterMirror
from dsgd_bench.pytorch.parameters.model import LocalModel, host_copy
from dsgd_bench.pytorch.parameters.strided_step import load_optimizer_states
from dsgd_bench.pytorch.runs.distributed import DistributedRun
from dsgd_bench.pytorch.runs.fallback import warn_of_fallback
from dsgd_bench.pytorch.settings import TRANSPORTS, LoopSettings
from dsgd_bench.trial import devices

MIN_OVERLAPPED_RANKS = 4
"""Ranks of a worker from which its average costs more than the checks of an overlap."""


def create_group_run(
    fabric: MpiFabric,
    model: LocalModel,
    optimizers: Sequence[torch.optim.Optimizer],
    settings: LoopSettings,
) -> "LeaderRun | MemberRun":
    """Return this rank's part in its group; collective.

    Raises
    ------
    ConfigError
        On all ranks, if a group spans nodes.
    """
    link = GroupLink(fabric, RankGroup(fabric, settings.ranks_per_worker), model)
    if link.group.leaders is None:
        return MemberRun(link, model, optimizers, settings)
    try:
        return LeaderRun(link, model, optimizers, settings)
    except BaseException as error:  # the members would wait for their leader
        world.abort_at_exit(error)
        raise


class GroupLink:
    """The communication between a leader and its members; all of it is collective."""

    def __init__(self, fabric: MpiFabric, group: RankGroup, model: LocalModel) -> None:
        self._fabric, self.group, self._model = fabric, group, model
        self.watch = BlockWatch(group.exchange)

    def connect(self, settings: LoopSettings) -> None:
        """Give all ranks rank 0's module, and allocate the group's vectors."""
        model = self._model
        collectives.broadcast_module(self._fabric, model.module)
        x, is_on_host = model.host_vector(), settings.transport in TRANSPORTS["cpu"]
        transport = settings.transport if is_on_host else "auto"
        gpu = settings.gpu
        if settings.transport == "staged":
            gpu = structs.replace(gpu, transport="staged")
        self.group.vectors = devices.group_vectors(
            self.group, model.device(), x.size, x.dtype, transport, gpu
        )
        if self._fabric.rank == 0 and gpu.collectives == "auto":
            choice = self.group.provenance.get("gpu_group_collectives")
            warn_of_fallback(choice, has_ipc=self.group.vectors.path == "ipc")

    def meet(self, call: Call, loss: float = 0.0, written: str = "") -> float:
        """Return the group's mean `loss`; raise `LoopError` if its calls differ.

        `written` names a parameter that a member has written to.
        """
        with self.group.timed():
            loss, has_writes = world.meet_worker(
                self.watch, call, loss, flag=bool(written)
            )
        if has_writes:
            self._check_same_writes(written, self._fabric.rank - self.group.index)
        return loss

    def _check_same_writes(self, written: str, leader: int) -> None:
        own = averaging.checksum(self._model.values)
        if self.leader_count(own) != own and written:
            raise LoopError(
                f"parameter {written} was written to on rank {self._fabric.rank}, but "
                f"not alike on rank {leader} of the same worker: make the same change "
                "on all ranks of a worker"
            )

    def leader_count(self, count: int = 0) -> int:
        """Return the leader's `count`."""
        return int(self.group.exchange(count)[0][0])

    def leader_value(self, value: object = None) -> Any:
        """Return the leader's picklable `value`."""
        return collectives.broadcast_object(self.group.fabric, value, 0)

    def close(self) -> None:
        """Free the group's vectors."""
        self._model.forget_vectors()
        self.group.close()


class LeaderRun(DistributedRun):
    """The `DistributedRun` of a leader, among the leaders of all groups."""

    def __init__(
        self,
        link: GroupLink,
        model: LocalModel,
        optimizers: Sequence[torch.optim.Optimizer],
        settings: LoopSettings,
    ) -> None:
        self._link, self._group = link, link.group
        leaders = cast(MpiFabric, link.group.leaders)
        super().__init__(leaders, model, optimizers, settings)
        self.watch = link.watch
        self._members: States = {}
        self._has_met_for_forward = False
        self._staged: StagedGroupGradient | None = None

    @property
    def global_steps(self) -> int:
        """Steps of all ranks together, as far as this rank knows."""
        return super().global_steps * self._group.size

    def start(self, state: RankState) -> None:
        """Start the algorithm, and give the members the first model; collective."""
        self._link.connect(self._settings)
        super().start(state)
        self._share()
        self._group.ledger = self._ledger

    def _stage_gradient(self, *, has_buckets: bool) -> StagedGroupGradient | None:
        group, wanted = self._group, self._settings.overlap_backward
        is_useful = has_buckets or group.size >= MIN_OVERLAPPED_RANKS
        overlaps = is_useful if wanted is None else wanted
        vectors = group.vectors
        if self._mpi.agree(isinstance(vectors, SharedGroupVectors), all) and overlaps:
            self._link.leader_count(1)
            shared = cast(SharedGroupVectors, vectors)
            self._staged = StagedGroupGradient(
                group, shared, self._model, in_background=not has_buckets
            )
            return self._staged
        self._link.leader_count(0)
        if wanted and world.get_rank() == 0:
            world.warn_once(
                "overlap_backward is True, but a worker of several ranks overlaps only "
                "through the shared memory of CPUs: its gradient is averaged in step()"
            )
        return None

    def _share(self, x: Array | None = None) -> None:
        """Give the members `x`, or else the parameters.

        They wait for the count on the CPU, where unlike in NCCL there is no time limit.
        """
        if x is None:
            x = self._model.flatten(self._device)
        self._link.leader_count(self.global_steps)
        self._group.share(x)
        self._has_met_for_forward = False

    def _share_after_step(self) -> None:
        with self._in_library(), self._group.timed():
            is_exact = not self._stepper.has_pending_writes
            self._share(self._mirror.source if is_exact else None)

    def _share_module(self, frozen: Sequence[str] = ()) -> None:
        self._share()
        tensors = averaging.untrained_tensors(self._model.module, frozen)
        if self._settings.buffers == "local":
            tensors = {}
        self._link.leader_value({name: host_copy(t) for name, t in tensors.items()})

    def _meet(self, call: Call, loss: float = 0.0) -> float:
        self._count_compute()
        with self._in_library():
            return self._link.meet(call, loss)

    def _before_forward(self) -> None:
        if not (self._has_met_for_forward or self._view):
            self._meet(Call.FORWARD)
            super()._before_forward()
            self._share()
            self._has_met_for_forward = True

    def _reduce(self, g: Array) -> None:
        with self._group.timed():
            self._group.average(g)

    def agree_on_overflow(self, has_overflow: bool) -> bool:
        """Return whether any rank that steps together with this one has overflowed."""
        in_group = self._meet(Call.SCALED_STEP, has_overflow) > 0
        return bool(self._link.leader_count(super().agree_on_overflow(in_group)))

    def step(self, loss: float) -> None:
        """Pass the group's mean gradient to the algorithm, and complete its step."""
        loss = self._meet(Call.STEP, loss)
        with self._in_library():
            super().step(loss)
        self._share_after_step()

    @contextmanager
    def averaged(self) -> Iterator[None]:
        """Give the group the averaged model within this context; collective."""
        self._meet(Call.AVERAGE)
        with super().averaged():
            self._share_module()
            yield
            self._returned_at = self._fabric.now()
            self._meet(Call.RETURN)
        self._share()

    def exchange(self, *values: Contribution) -> list[Contribution]:
        """Return the values of all ranks that make this call; collective."""
        self._meet(Call.EXCHANGE)
        gathered = super().exchange(*self._group.fabric.gather(*values))
        self._link.leader_value(gathered)
        return gathered

    def save(self) -> RankState:
        """Return this rank's state; collective."""
        self._meet(Call.SAVE)
        state = super().save()
        self._share()
        return state

    def gather_states(self) -> States | None:
        """Return all ranks' states on the first leader that calls this; collective."""
        self._meet(Call.GATHER)
        with self._in_library():
            self._members = collect_states(self._group.fabric, {}, 0) or {}
        states, self._members = super().gather_states(), {}
        self._share()
        return states

    def _worker_states(self, own: RankState) -> States:
        return super()._worker_states(own) | self._members

    def load(self, state: RankState) -> None:
        """Continue from a saved state; collective."""
        self._meet(Call.LOAD)
        super().load(state)
        self._share()

    def finish(self) -> RankState:
        """Leave the averaged model on the whole group, and return the last state."""
        self._meet(Call.FINISH)
        state = super().finish()
        self._share_module(self._model.frozen_names)
        if self._staged:
            self._staged.close()
        self._link.close()
        return state


class MemberRun:
    """The run of a member, whose module mirrors the model that its leader shares.

    Attributes
    ----------
    steps, global_steps : int
        Steps of this rank, and of all ranks together as far as its leader knows.
    """

    is_damaged = True
    """After any exception in a call, the member is out of step with its leader."""

    has_arrays = False

    def __init__(
        self,
        link: GroupLink,
        model: LocalModel,
        optimizers: Sequence[torch.optim.Optimizer],
        settings: LoopSettings,
    ) -> None:
        self._link, self._group, self._optimizers = link, link.group, optimizers
        self._model, self._settings, self.watch = model, settings, link.watch
        self._hook: TrainingForwardHook | None = None
        self._staged: MemberGradient | None = None
        self._has_met_for_forward = self._is_averaged = False
        self.steps = self.global_steps = 0

    def start(self, state: RankState) -> None:
        """Resume from `state`, and receive the first model; collective."""
        settings, size = self._settings, world.get_world_size()
        self._link.connect(settings)
        self._mirror = ParameterMirror(self._model, self._group.vectors.model)
        if self._link.leader_count():
            self._staged = MemberGradient(self._group, self._model)
        self._restore(state)
        self._receive()
        groups = size // self._group.size
        servers = settings.algorithm.servers(settings.spec.settings, groups)
        serves = world.get_rank() >= size - servers * self._group.size
        if Behavior.of(settings).needs_hook and not serves:
            self._hook = TrainingForwardHook(self._model.module, self._before_forward)

    def _restore(self, state: RankState) -> None:
        """Load a state, whose parameters the leader's are about to replace."""
        if state.model:
            self._model.restore(state.model)
        load_optimizer_states(self._optimizers, state.optimizers)
        self.steps = state.steps

    def _meet(self, call: Call, loss: float = 0.0) -> None:
        self._model.check_unchanged()
        written = [self._model.names[i] for i in self._mirror.find_writes().changes]
        self._link.meet(call, loss, written[0] if written else "")

    def _receive(self) -> None:
        self.global_steps = self._link.leader_count()
        self._group.share(self._group.vectors.model)
        self._mirror.show(self._group.vectors.model)
        self._has_met_for_forward = False

    def _receive_module(self) -> averaging.Tensors:
        self._receive()
        return cast(averaging.Tensors, self._link.leader_value())

    def _before_forward(self) -> None:
        if not (self._has_met_for_forward or self._is_averaged):
            self._meet(Call.FORWARD)
            self._receive()
            self._has_met_for_forward = True

    def agree_on_overflow(self, has_overflow: bool) -> bool:
        """Return whether any rank that steps together with this one has overflowed."""
        self._meet(Call.SCALED_STEP, has_overflow)
        return bool(self._link.leader_count())

    def step(self, loss: float) -> None:
        """Pass the module's gradient to the leader, and wait for its step."""
        if self._staged:
            self._staged.complete()
            self._meet(Call.STEP, loss)
            self._staged.begin_step()
        else:
            gradient = self._group.vectors.gradient
            self._model.copy_gradient(gradient)
            self._meet(Call.STEP, loss)
            self._group.average(gradient)
        self._receive()
        self._model.mark_updated()
        self.steps += 1
        if self._hook:
            self._hook.note_step()

    @contextmanager
    def averaged(self) -> Iterator[None]:
        """Give the module the averaged model within this context; collective."""
        self._meet(Call.AVERAGE)
        buffers, self._is_averaged = self._receive_module(), True
        try:
            with averaging.buffers_replaced(self._model.module, buffers):
                yield
        finally:
            self._is_averaged = False
        self._meet(Call.RETURN)
        self._receive()

    def exchange(self, value: Contribution) -> list[Contribution]:
        """Return the values of all ranks that make this call; collective."""
        self._meet(Call.EXCHANGE)
        self._group.fabric.gather(value)
        return cast(list[Contribution], self._link.leader_value())

    def save(self) -> RankState:
        """Return this rank's state; collective."""
        self._meet(Call.SAVE)
        self._receive()
        return RankState(self.steps, self.steps, self._model.snapshot())

    def gather_states(self) -> States | None:
        """Pass this rank's state to the leader; collective."""
        self._meet(Call.GATHER)
        own = RankState(self.steps, self.steps, self._model.snapshot())
        collect_states(self._group.fabric, {world.get_rank(): own}, 0)
        self._receive()
        return None

    def load(self, state: RankState) -> None:
        """Continue from a saved state; collective."""
        self._meet(Call.LOAD)
        self._restore(state)
        self._receive()

    def finish(self) -> RankState:
        """Wait for all ranks, leave the averaged model, and return the last state."""
        self._meet(Call.FINISH)
        state = RankState(self.steps, self.steps, self._model.snapshot())
        averaging.assign_tensors(self._model.module, self._receive_module())
        self._remove_hook()
        if self._staged:
            self._staged.close()
        self._link.close()
        return state

    def fail(self, error: BaseException) -> None:
        """Leave the last model in the module, and have the job aborted."""
        world.abort_at_exit(error, self)
        self._remove_hook()

    def _remove_hook(self) -> None:
        if self._hook:
            self._hook.remove()
        if self._staged:
            self._staged.remove()
