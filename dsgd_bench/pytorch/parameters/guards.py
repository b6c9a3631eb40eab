"""Guards against uses of the model and its optimizers that would silently go wrong."""

import gc
import math
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch.nn.modules.module import register_module_module_registration_hook
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from dsgd_bench.errors import LoopError
from dsgd_bench.pytorch import internals
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.parameters.model import LocalModel

DDP_MESSAGE = (
    "the model is wrapped in DistributedDataParallel, which would average the "
    "gradients too: train the plain model, also if a framework added the wrapper"
)

CLIPPING_REMEDY = (
    "replace clip_grad_norm_ with the setting max_grad_norm, and do any other clipping "
    "in a hook of the plain optimizer's register_step_pre_hook()"
)


class _StepGuard:
    """A step pre-hook that rejects the user's own calls of a wrapped optimizer."""

    def __init__(self, optimizer: Optimizer, *, only_warns: bool) -> None:
        self._optimizer, self._only_warns = optimizer, only_warns
        self.is_permitted = False

    def __call__(self, optimizer: Optimizer, *_: object) -> None:
        if self.is_permitted or optimizer is not self._optimizer:
            return
        message = (
            f"step() of the wrapped {type(optimizer).__name__} is called inside the "
            "DistributedOptimizer block, which bypasses the algorithm: call step() of "
            "the DistributedOptimizer"
        )
        if not self._only_warns:
            raise LoopError(message)
        world.warn_once(message)


@contextmanager
def step_permitted(optimizer: Optimizer) -> Iterator[None]:
    """Let the library call a wrapped optimizer's ``step`` within this context."""
    hooks = internals.step_pre_hooks(optimizer).values()
    guards = [hook for hook in hooks if isinstance(hook, _StepGuard)]
    for guard in guards:
        guard.is_permitted = True
    try:
        yield
    finally:
        for guard in guards:
            guard.is_permitted = False


def is_wrapped_optimizer(optimizer: Optimizer) -> bool:
    """Return whether an open block has wrapped the optimizer."""
    hooks = internals.step_pre_hooks(optimizer).values()
    return any(isinstance(hook, _StepGuard) for hook in hooks)


def runs_user_code(optimizer: Optimizer) -> bool:
    """Return whether a step runs anything but one of PyTorch's own optimizers."""
    kind = type(optimizer)
    pre_hooks = internals.step_pre_hooks(optimizer).values()
    return bool(
        getattr(torch.optim, kind.__name__, None) is not kind
        or any(not isinstance(hook, _StepGuard) for hook in pre_hooks)
        or internals.has_other_step_hooks(optimizer)
    )


class Guards:
    """Watches a model and its optimizers from the start of a block to its end.

    A single rank trains as plain PyTorch, so it is only warned of the inner ``step``.
    """

    def __init__(
        self, model: LocalModel, optimizers: Sequence[Optimizer], *, is_alone: bool
    ) -> None:
        self.model, self._optimizers, self._is_alone = model, optimizers, is_alone
        self._trained = set(map(id, model.parameters))
        self._optimized = self._count_optimized()
        self._hooks, self._backward_hooks = ExitStack(), ExitStack()
        self._has_unused_gradient = self._has_clipped = False
        self._step_guards: list[_StepGuard] = []

    def install(self, *, averages_gradients: bool) -> None:
        """Add the hooks, none of which is copied or pickled with its owner."""
        for optimizer in self._optimizers:
            guard = _StepGuard(optimizer, only_warns=self._is_alone)
            self._step_guards.append(guard)
            handle = self._hooks.enter_context(optimizer.register_step_pre_hook(guard))
            internals.step_pre_hooks(optimizer).move_to_end(handle.id, last=False)
        if self._is_alone:
            return
        if averages_gradients:
            self._hooks.enter_context(internals.observing_clipping(self._note_clipping))
        self._hooks.enter_context(
            register_module_module_registration_hook(self._check_wrapper)
        )
        note = torch.utils.hooks.unserializable_hook(lambda _: self._note_gradient())
        for parameter in self.model.parameters:
            handle = parameter.register_post_accumulate_grad_hook(note)
            self._backward_hooks.enter_context(handle)

    def remove(self) -> None:
        """Remove all hooks."""
        self._hooks.close()
        self._backward_hooks.close()

    def _note_gradient(self) -> None:
        self._has_unused_gradient = True

    def _note_clipping(self, clipping: internals.Clipping) -> None:
        """Note a clipping before the average; it is harmless until it acts."""
        gradients, threshold, norm = clipping
        if threshold == math.inf or any(x.is_permitted for x in self._step_guards):
            return
        own = {id(parameter.grad) for parameter in self.model.parameters}
        gradients = [gradient for gradient in gradients if id(gradient) in own]
        if not gradients:
            return
        if norm is None:
            exceeds = (internals.local(x).abs().gt(threshold).any() for x in gradients)
            self._has_clipped |= any(exceeds)
        else:  # a GradScaler skips a step whose norm is infinite
            self._has_clipped |= bool(threshold < norm < math.inf)
        if not self._has_clipped and world.get_rank() == 0:
            world.warn_once(
                "gradients are clipped before their average, so step() will fail as "
                f"soon as one exceeds the threshold: {CLIPPING_REMEDY}"
            )

    def _shares_parameters(self, module: torch.nn.Module) -> bool:
        return not self._trained.isdisjoint(map(id, module.parameters()))

    def _check_wrapper(self, owner: torch.nn.Module, _name: str, child: Any) -> None:
        is_ddp = isinstance(owner, DistributedDataParallel) and child is not None
        if is_ddp and self._shares_parameters(child):
            raise LoopError(DDP_MESSAGE)

    def check_start(self) -> None:
        """Raise `LoopError` if DDP wraps the model, a part or a parent of it."""
        distributed = torch.distributed
        if self._is_alone or not distributed.is_available():
            return
        if distributed.is_initialized() and self._is_wrapped():
            gc.collect()  # a wrapper that was dropped may be part of a reference cycle
            if self._is_wrapped():
                raise LoopError(DDP_MESSAGE)

    def _is_wrapped(self) -> bool:
        """Search all objects, since a module does not know what contains it."""
        return any(
            issubclass(type(each), DistributedDataParallel)
            and self._shares_parameters(each)
            for each in gc.get_objects()
        )

    def _count_optimized(self) -> int:
        groups = (group for each in self._optimizers for group in each.param_groups)
        return sum(len(group["params"]) for group in groups)

    def check_step(self) -> None:
        """Raise `LoopError` if a gradient was clipped, or a parameter was added."""
        if self._has_clipped:
            raise LoopError(
                "this rank's gradient was clipped before step() averages it, whereas "
                f"DDP clips the average: {CLIPPING_REMEDY}"
            )
        self._backward_hooks.close()
        self._has_unused_gradient = False
        if self._is_alone or self._count_optimized() == self._optimized:
            return
        self.model.check_unchanged()
        for group in (g for each in self._optimizers for g in each.param_groups):
            for parameter in group["params"]:
                if parameter.requires_grad and id(parameter) not in self._trained:
                    raise LoopError(
                        "add_param_group() added a parameter of shape "
                        f"{tuple(parameter.shape)} that is not in the model: put all "
                        "trained parameters in one module, before the block"
                    )
        self._optimized = self._count_optimized()

    def check_finish(self) -> None:
        """Raise `LoopError` if the block computed gradients, but never took a step."""
        if self._has_unused_gradient:
            raise LoopError(
                "backward() ran in the DistributedOptimizer block, but its step() was "
                "never called, so the ranks did not train together: call "
                "optimizer.step() after backward()"
            )
