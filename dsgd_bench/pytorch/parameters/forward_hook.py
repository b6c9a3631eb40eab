"""A forward pre-hook that copies and pickles of the module do not contain."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Any

import torch

from dsgd_bench.pytorch.internals import forward_pre_hooks


class TrainingForwardHook:
    """Calls `callback` before each forward pass that can lead to a training step."""

    def __init__(self, module: torch.nn.Module, callback: Callable[[], None]) -> None:
        self._module = module
        self.note_step()

        def call_if_training() -> None:
            if module.training or self._trains_in_eval_mode:
                callback()

        uncompiled = torch.compiler.disable(call_if_training)

        def hook(*_: object) -> None:
            if torch.is_grad_enabled():
                uncompiled()

        self._handle = module.register_forward_pre_hook(hook, prepend=True)
        # Both pickle and deepcopy look this method up on the instance.
        vars(forward_pre_hooks(module))["__reduce_ex__"] = self._reduce_hooks

    def note_step(self) -> None:
        """Record the mode in which the module has just been trained."""
        self._trains_in_eval_mode = not self._module.training

    def _reduce_hooks(self, _protocol: int) -> tuple[Any, ...]:
        hooks = forward_pre_hooks(self._module).items()
        others = [(key, hook) for key, hook in hooks if key != self._handle.id]
        return OrderedDict, (), None, None, iter(others)

    def remove(self) -> None:
        """Leave the module as it was."""
        self._handle.remove()
        vars(forward_pre_hooks(self._module)).pop("__reduce_ex__", None)
