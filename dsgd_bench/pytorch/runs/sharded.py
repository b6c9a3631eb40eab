"""A training loop whose workers shard their model with ``fully_shard`` (FSDP2).

FSDP averages the gradient within a worker. Each rank runs the algorithm on its own
shard, with its *peers*: the ranks that hold the same shard in the other workers.

The ranks of a worker enter and leave every call together. So they agree on each pause,
and a rank never blocks in one of FSDP's collectives, where MPI makes no progress, while
the rank that it waits for is in an exchange. Between these two meetings, the shards of
an asynchronous algorithm never wait for each other while they hold a lock.

Each shard is exchanged separately, so the shards of a worker may differ in staleness. A
rank that waits inside FSDP for a failed rank gets no exception, and is aborted after
the grace period. Fragments are parts of the whole model, so streaming DiLoCo equals its
unsharded run, except that ``int4`` forms its blocks within each shard.

Mixed-precision policies, CPU offload, initialization on the meta device, and the codecs
``bfloat16``, ``fp16`` and ``int4`` are supported. Clipping uses the norm over all
shards. A trace records only the first rank of each worker, and counts FSDP's
collectives as compute time.
"""

import math
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import chain

import torch

from dsgd_bench.arrays import Array
from dsgd_bench.errors import LoopError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.pytorch.checkpoints.state import RankState
from dsgd_bench.pytorch.driver.worker import LoopOptimizer
from dsgd_bench.pytorch.job import collectives, world
from dsgd_bench.pytorch.job.calls import Call
from dsgd_bench.pytorch.job.world import Contribution
from dsgd_bench.pytorch.parameters import averaging, shards
from dsgd_bench.pytorch.parameters.mirror import Writes
from dsgd_bench.pytorch.parameters.model import LocalModel
from dsgd_bench.pytorch.runs.distributed import DistributedRun, Pause
from dsgd_bench.pytorch.runs.meeting import Vote
from dsgd_bench.pytorch.settings import LoopSettings
from dsgd_bench.trial.optimizer import clip_factor_of_norm
from dsgd_bench.trial.pytorch.flat_optimizer import FlatOptimizer


def _clip_factor(group: MpiFabric, model: LocalModel, g: Array, clip: float) -> float:
    """Return the factor that clips the whole gradient, of which `g` is a shard."""
    if not clip:
        return 1.0
    return clip_factor_of_norm(math.hypot(*group.gather(model.gradient_norm(g))), clip)


class _ShardedOptimizer(LoopOptimizer):
    """`LoopOptimizer` for one shard; under a synchronous algorithm it is collective."""

    def __init__(
        self,
        flat: FlatOptimizer,
        model: LocalModel,
        settings: LoopSettings,
        fabric: Fabric,
        group: MpiFabric,
    ) -> None:
        super().__init__(flat, model, settings, fabric)
        self._group = group
        self._all = set(range(len(model.parameters)))
        self._empty = {i for i, value in enumerate(model.values) if not value.numel()}

    def _inspect(self, g: Array) -> tuple[list[int], float]:
        used = self._all - self._empty - set(self._model.without_gradient(g))
        if not self._in_rounds:  # `ShardedRun` has clipped the gradient
            return list(self._all - used - self._empty if used else self._all), 1.0
        skip = self._all.intersection(*self._group.gather(self._all - used))
        return list(skip), _clip_factor(self._group, self._model, g, self.clip)


class ShardedRun(DistributedRun):
    """The `DistributedRun` of one shard, among its peers; `fabric` has all ranks."""

    def __init__(
        self,
        fabric: MpiFabric,
        model: LocalModel,
        optimizers: Sequence[torch.optim.Optimizer],
        settings: LoopSettings,
    ) -> None:
        worker, index = divmod(fabric.rank, settings.ranks_per_worker)
        self._everyone, self._group = fabric.partition(0), fabric.partition(worker)
        self._hooks, self._agreed_steps = ExitStack(), 0
        self._loaded_checksum: int | None = None
        own = replace(settings, trace=None) if index else settings
        try:
            super().__init__(fabric.partition(index), model, optimizers, own)
        except BaseException as error:  # only the first shard's peers create a trace
            world.abort_at_exit(error)
            raise

    @property
    def global_steps(self) -> int:
        """Steps of all ranks together; the same number on all ranks of a worker."""
        return self._agreed_steps

    def start(self, state: RankState) -> None:
        """Give all workers the first one's model, or resume; collective."""
        module = self._model.module
        tensors = chain(module.parameters(), module.buffers())
        whole = [tensor for tensor in tensors if not shards.is_shard(tensor)]
        collectives.broadcast_tensors(self._group, whole)
        super().start(state)
        group = self._group
        self.watch.exchange = lambda code, number: group.gather((code, number))
        self._leave()
        meet = torch.compiler.disable(self._meet_for_forward)
        self._hooks.enter_context(module.register_forward_pre_hook(meet, prepend=True))
        self._hooks.enter_context(module.register_state_dict_pre_hook(self._on_save))

    def _create_optimizer(self, flat: FlatOptimizer) -> LoopOptimizer:
        return _ShardedOptimizer(
            flat, self._model, self._settings, self._fabric, self._group
        )

    @contextmanager
    def _waiting_for_group(self) -> Iterator[None]:
        with self._in_library():
            started = self._ledger.now()
            yield
            seconds = self._ledger.now() - started
            self._ledger.training.group += seconds
            self._ledger.free_since += seconds

    def _meet(self, call: Call, number: float = 0.0) -> float:
        """Return the worker's mean `number`; raise if its ranks' calls differ."""
        self._count_compute()
        with self._waiting_for_group():
            mean, _ = world.meet_worker(self.watch, call, number)
            self._check_loaded_model()
        return mean

    def _leave(self) -> None:
        """Wait for the worker's ranks, and agree on `global_steps`."""
        with self._waiting_for_group():
            steps = max(self._group.gather(super().global_steps))
        self._agreed_steps = steps * self._group.size

    @contextmanager
    def _together(self, call: Call, number: float = 0.0) -> Iterator[float]:
        mean = self._meet(call, number)
        with self._in_library():
            yield mean
        self._leave()

    def _meet_for_forward(self, *_: object) -> None:
        self._meet(Call.FORWARD if torch.is_grad_enabled() else Call.EVALUATE)

    def _before_forward(self) -> None:
        super()._before_forward()
        self._leave()

    def _on_save(self, _module: object, _prefix: str, keep_vars: bool) -> None:
        are_equal = self._view or self._behavior.is_direct or not self.steps
        if are_equal or keep_vars or self._workers == 1:
            return
        message = (
            "model.state_dict() is called outside averaged(), where the workers' "
            "models differ, and torch.distributed.checkpoint would mix their shards: "
            "save it inside averaged(), and resume from the DistributedOptimizer's "
            "state"
        )
        every = self._settings.spec.settings.get("every", 0)
        averages = every and self._settings.algorithm.traffic == "all-reduce"
        if not averages or self.steps % every:
            raise LoopError(message)
        if self._everyone.rank == 0:  # a round has ended, so they may be equal
            world.warn_once(message)

    def agree_on_overflow(self, has_overflow: bool) -> bool:
        """Return whether any rank that steps together with this one has overflowed."""
        with self._together(Call.SCALED_STEP, has_overflow) as in_group:
            return super().agree_on_overflow(in_group > 0)

    def step(self, loss: float) -> None:
        """Pass this shard's gradient to the algorithm, and complete its step."""
        with self._together(Call.STEP, loss) as mean:
            super().step(mean)

    def _check_loaded_model(self) -> None:
        loaded, self._loaded_checksum = self._loaded_checksum, None
        if loaded is not None and loaded != averaging.checksum(self._model.values):
            raise LoopError(
                "the parameters were overwritten after load_state_dict() had restored "
                "this worker's own model, as set_state_dict() does: load the "
                "checkpoint before the block"
            )

    def _reduce(self, g: Array) -> None:
        """Clip an asynchronous algorithm's gradient now, while no lock is held."""
        if not self._behavior.in_lockstep:
            model, clip = self._model, self._settings.max_grad_norm
            model.scale_gradient(g, _clip_factor(self._group, model, g, clip))

    def _checksum_if_written(self, writes: Writes) -> int | None:
        if not any(self._group.gather(bool(writes))):
            return None
        return hash(tuple(self._group.gather(averaging.checksum(self._model.values))))

    @contextmanager
    def averaged(self) -> Iterator[None]:
        """Give the worker the averaged model within this context; collective."""
        with ExitStack() as stack:
            with self._together(Call.AVERAGE):
                stack.enter_context(super().averaged())
            yield
        self._meet(Call.RETURN)

    def _combine(self, tensors: averaging.Tensors) -> averaging.Tensors:
        """Combine shards with their peers, and whole tensors with all ranks."""
        module, rule = self._model.module, self._settings.buffers
        named = chain(module.named_parameters(), module.named_buffers())
        sharded = {name for name, tensor in named if shards.is_shard(tensor)}
        whole = {name: each for name, each in tensors.items() if name not in sharded}
        own = super()._combine({k: v for k, v in tensors.items() if k in sharded})
        ranks = self._workers * self._group.size
        return own | averaging.combine_tensors(self._everyone, whole, ranks, rule)

    def _drain(self, pause: Pause, vote: Vote) -> RankState:
        state = super()._drain(pause, vote)
        if self._behavior.relays and self._behavior.can_wait_in_step:
            # The shards have relayed for different numbers of steps. If one worker were
            # ahead in one shard and behind in another, two workers could wait forever.
            state.algorithm_steps = self._group.gather(state.algorithm_steps)[0]
        return state

    def exchange(self, *values: Contribution) -> list[Contribution]:
        """Return the values of all ranks that make this call; collective."""
        with self._together(Call.EXCHANGE):
            return super().exchange(*chain.from_iterable(self._group.gather(values)))

    def save(self) -> RankState:
        """Return this rank's state; collective."""
        with self._together(Call.SAVE):
            return super().save()

    def load(self, state: RankState) -> None:
        """Continue from a saved state; collective."""
        with self._together(Call.LOAD):
            super().load(state)
            if state.model:
                self._loaded_checksum = averaging.checksum(self._model.values)

    def _resume(self, state: RankState) -> None:
        steps = self._group.gather(state.steps)
        if len(set(steps)) > 1:
            raise LoopError(
                f"the ranks of one worker resume from steps {min(steps)} to "
                f"{max(steps)}: call load_state_dict() on every rank, with states from "
                "the same checkpoint"
            )
        super()._resume(state)

    def finish(self) -> RankState:
        """Leave the averaged model on all workers, and return the last state."""
        with self._together(Call.FINISH):
            state = super().finish()
        for fabric in (self._ranks, self._group, self._everyone):
            fabric.close()
        return state

    def _remove_hook(self) -> None:
        super()._remove_hook()
        self._hooks.close()
