"""The `Worker` of an algorithm whose gradients come from the user's training loop."""

import gc
import threading
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import numpy as np

from dsgd_bench import graphs
from dsgd_bench.algorithms.base import OptimizerUse, UntimedOptimizer, WorkerDefaults
from dsgd_bench.arrays import Array, finish, on_gpu, rng
from dsgd_bench.errors import AlgorithmError, LoopError
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.collective.bucketed_allreduce import GradientBuckets
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.pytorch.behavior import Behavior
from dsgd_bench.pytorch.driver.control import RATE_SLOTS, ServerRates
from dsgd_bench.pytorch.driver.coroutine import GradientRequest, request_gradient
from dsgd_bench.pytorch.parameters.guards import runs_user_code
from dsgd_bench.pytorch.parameters.in_place import step_in_place
from dsgd_bench.pytorch.parameters.mirror import Writes
from dsgd_bench.pytorch.parameters.model import OWN_GRADIENTS, LocalModel
from dsgd_bench.pytorch.parameters.shards import split_shard
from dsgd_bench.pytorch.parameters.strided_step import StridedStep
from dsgd_bench.pytorch.settings import LoopSettings
from dsgd_bench.trial.optimizer import clip_factor_of_norm
from dsgd_bench.trial.pytorch.flat_optimizer import FlatOptimizer
from dsgd_bench.trial.worker import RandomNeighbors

SEED = 0
"""Seed of the choice of neighbors, which is the default seed of a study."""

NEIGHBOR_DRAWS = "neighbors"
"""Name of the array that counts the draws of a neighbor."""


class LoopOptimizer(UntimedOptimizer):
    """The user's optimizers as an algorithm's `UntimedOptimizer`.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric; the constructor is collective.

    Attributes
    ----------
    writes : Writes or None
        The user's writes, which the next `update` applies and then forgets. There the
        algorithm provides its local model, with any lock held and no transfer pending.
    stepping_thread : int or None
        The thread that may use the module's parameters, because the user waits for it.
    last_gradient : array or None
        The vector of the latest gradient request, which the next one overwrites.
    clip : float
        The norm to which a gradient is clipped, or 0.
    last_norm : float or None
        The norm of the latest gradient before its clipping; None without clipping.
    reads_own_gradients : bool
        Whether a built-in algorithm may step with the module's gradients, uncopied.
    has_updated : bool
        Set by every `update`.
    offloads : bool
        Whether the algorithm's outer state is in host memory.
    """

    def __init__(
        self,
        flat: FlatOptimizer,
        model: LocalModel,
        settings: LoopSettings,
        fabric: Fabric,
    ) -> None:
        algorithm = settings.algorithm
        self.flat, self._model, self._fabric = flat, model, fabric
        self.clip, self._in_rounds = settings.max_grad_norm, algorithm.end_together
        servers = algorithm.servers(settings.spec.settings, fabric.size)
        self.workers = fabric.size - servers
        behavior = Behavior.of(settings)
        self._is_direct, self._in_place = behavior.is_direct, behavior.in_place
        self._discards_mean = (
            "extrapolates" in algorithm.traits and not behavior.is_plugin
        )
        self._strided: dict[bool, StridedStep] = {}
        self.writes: Writes | None = None
        self.stepping_thread: int | None = None
        self.offloads, self.has_updated = settings.offload_outer_state, False
        self.last_gradient: Array | None = None
        self.last_norm: float | None = None
        needs_average = settings.ranks_per_worker > 1 and not settings.is_sharded
        self.reads_own_gradients = not (needs_average or behavior.is_plugin)
        if "per-gradient-lr" in algorithm.traits:
            flat.lr_factor = 1 / self.workers
        self._rates = ServerRates(fabric, len(self._groups)) if servers else None
        for step in range(RATE_SLOTS):
            self.publish_rates(step)

    @property
    def _groups(self) -> list[dict[str, Any]]:
        return [group for each in self.flat.optimizers for group in each.param_groups]

    @property
    def lr(self) -> float:
        """The learning rate of the first parameter group."""
        self._follow_rates()
        return self.flat.lr

    @property
    def learning_rates(self) -> list[tuple[slice, float]]:
        """Parts of the model, each with its learning rate."""
        self._follow_rates()
        return self.flat.learning_rates

    @property
    def parameters(self) -> list[Any]:
        """The trainable parameters, in their order in the flat model."""
        return self._model.parameters

    @property
    def use(self) -> OptimizerUse:
        return self.flat.use.with_clip(self.clip)

    def current_rates(self) -> AbstractContextManager[None]:
        """Return a context, for one later use, that restores the current rates."""
        return self.flat.current_rates()

    def update(self, x: Array, g: Array) -> None:
        """Apply the user's writes and one step of the user's optimizers to `x`."""
        model, flat, self.has_updated = self._model, self.flat, True
        self._follow_rates()
        if self.writes:
            self.writes.add_to(model.parts(x))
            self.writes.changes.clear()
            model.synchronize()
        if self._in_place:
            if not self.clip and step_in_place(flat.optimizers):
                model.synchronize()
                return
            model.copy_gradient(g)
        skip, scale = self._inspect(g)
        if len(skip) == len(model.parameters):
            return
        is_direct = self._is_direct and g is self.last_gradient
        if g is OWN_GRADIENTS or is_direct or self._discards_mean:
            model.scale_gradient(g, scale)  # nothing reads it after this step
            scale = 1.0
        if not (g is OWN_GRADIENTS or self._needs_strided_step()):
            flat.update(x, g, scale, skip)
            return
        private = threading.get_ident() != self.stepping_thread
        if private not in self._strided:
            self._strided[private] = StridedStep(
                model, flat.optimizers, private=private
            )
        target = None if self._is_direct else x
        self._strided[private].update(target, g, scale, skip, flat.lr_factor)

    def _inspect(self, g: Array) -> tuple[list[int], float]:
        """Return the parameters without a gradient, and the clipping factor."""
        model, scale = self._model, 1.0
        if self.clip:
            self.last_norm = model.gradient_norm(g)
            scale = clip_factor_of_norm(self.last_norm, self.clip)
        return model.without_gradient(g), scale

    def _needs_strided_step(self) -> bool:
        return (
            self._is_direct
            or self._model.is_sharded
            or any(map(runs_user_code, self.flat.optimizers))
            or not all(each.is_contiguous() for each in self._model.parameters)
        )

    def forget_vectors(self) -> None:
        """Drop all views of the updated vectors, so that they can be freed."""
        self.flat.release()
        self._strided.clear()
        self.last_gradient = None
        if self._model.parameters[0].is_cuda:
            gc.collect()  # an exchange may be part of a reference cycle

    def descend(self, x: Array, g: Array, scale: float = 1.0) -> None:
        """Apply a plain SGD step of `scale` times the learning rate to `x`."""
        self._follow_rates()
        self.flat.descend(x, g, scale)

    def publish_rates(self, step: int) -> None:
        """Pass the learning rates of a worker's `step` to the server, if any."""
        if self._rates is not None:
            self._rates.publish(self._groups, step * self._in_rounds)

    def _follow_rates(self) -> None:
        if self._rates is not None and self._fabric.rank >= self.workers:
            rounds = self._fabric.ledger.steps // self.workers
            self._rates.apply(self._groups, rounds * self._in_rounds)

    def close(self) -> None:
        """Free the control words; collective."""
        if self._rates is not None:
            self._rates.close()


def _reject_overflow() -> None:
    raise LoopError(
        "a gradient or parameter has overflowed on the wire, where float16 holds at "
        "most 65504, or is NaN: send bfloat16 instead, or lower the learning rate if "
        "training has diverged"
    )


class LoopWorker(WorkerDefaults):
    """`base.Worker` that suspends the algorithm while the user computes a gradient."""

    in_training_loop = True

    def __init__(
        self,
        fabric: Fabric,
        optimizer: LoopOptimizer,
        shapes: list[tuple[int, ...]],
        state: CheckpointState,
    ) -> None:
        self.fabric, self.optimizer = fabric, optimizer
        self.shapes, self.state = shapes, state
        self.rank, self.size, self.workers = fabric.rank, fabric.size, optimizer.workers
        self.serves = self.rank >= self.workers
        self.updating = fabric.ledger.updating
        fabric.ledger.on_overflow = _reject_overflow
        self.epochs = 0.0
        self._offloaded: list[Array] = []

    @property
    def lr(self) -> float:
        return self.optimizer.lr

    @property
    def learning_rates(self) -> list[tuple[slice, float]]:
        return self.optimizer.learning_rates

    def gradient(
        self, x: Array, out: Array, ready: Callable[[slice], None] | None = None
    ) -> float:
        self.optimizer.last_gradient = out
        loss = request_gradient(GradientRequest(x, out, ready))
        stop = ready.ready_from if isinstance(ready, GradientBuckets) else out.size
        if ready is not None and stop:
            ready(slice(0, stop))
        return loss

    def gradient_buffer(self, x: Array) -> Array:
        """Implement `buffers.gradient_buffer`."""
        is_spared = on_gpu(x) and self.optimizer.reads_own_gradients
        return OWN_GRADIENTS if is_spared else np.zeros_like(x)

    def outer_buffer(self, x: Array) -> Array:
        if not (self.optimizer.offloads and on_gpu(x)):
            return np.zeros_like(x)
        from dsgd_bench.arrays import memory  # it loads CuPy

        self._offloaded.append(np.zeros(x.size, x.dtype))
        mapped = memory.MappedHostMemory(self._offloaded[-1])
        weakref.finalize(self, mapped.close).atexit = False
        return mapped.view

    def split(self, size: int, count: int) -> list[slice]:
        """Implement `buffers.model_fragments`."""
        return split_shard(self.optimizer.parameters, size, count)

    def interruptible_gradient(self, *_: object, **__: object) -> bool:
        raise AlgorithmError(
            "a training loop cannot abandon a gradient: call worker.gradient instead "
            "of worker.interruptible_gradient"
        )

    def update(self, x: Array, g: Array) -> None:
        with self.updating:
            self.optimizer.update(x, g)
            finish(x)

    def descend(self, x: Array, g: Array, scale: float = 1.0) -> None:
        with self.updating:
            self.optimizer.descend(x, g, scale)
            finish(x)

    def graph(self, name: str) -> graphs.Graph:
        return graphs.make(name, self.workers)

    def neighbors(self, graph: str) -> RandomNeighbors:
        draws = rng.StepDraws(SEED, "neighbor", self.rank)
        count = self.state.keep_numbered(
            NEIGHBOR_DRAWS, np.zeros(1, np.int64), portable=True
        )
        return RandomNeighbors(self.graph(graph).neighbors[self.rank], draws, count)
