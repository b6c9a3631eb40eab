"""Weighting of a rank's gradient by its share of the global batch.

``step()`` scales ``.grad``. That is too late where averaging begins in the backward
pass, as under FSDP and with overlap, so there hooks scale each gradient as it arrives.
"""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import torch

from dsgd_bench.pytorch.internals import scale_tensors
from dsgd_bench.pytorch.parameters import shards
from dsgd_bench.pytorch.parameters.model import LocalModel


class GradientWeights:
    """Multiplies a model's gradients by the weight of each step.

    Parameters
    ----------
    expected : callable
        Returns the weight of the step whose backward passes are running.
    """

    def __init__(self, model: LocalModel, expected: Callable[[], float]) -> None:
        self._model, self._expected = model, expected
        self._hooks = ExitStack()
        self._hooked: set[int] = set()
        self._applied: dict[int, float] = {}

    def apply_in_backward(self) -> None:
        """Weight the gradients before they are accumulated, from now on."""
        if not self._model.is_sharded:
            self._hook_parameters(self._model.module)
            return
        from torch.distributed.fsdp import FSDPModule

        hook = torch.compiler.disable(self._hook_parameters)
        for module in self._model.module.modules():
            if isinstance(module, FSDPModule):  # it is unsharded only in its passes
                self._hooks.enter_context(module.register_forward_pre_hook(hook))

    def _hook_parameters(self, module: torch.nn.Module, _inputs: object = None) -> None:
        for parameter in module.parameters():
            key = id(parameter)
            is_new = parameter.requires_grad and key not in self._hooked
            if is_new and not shards.is_shard(parameter):
                self._hooked.add(key)
                hook = torch.utils.hooks.unserializable_hook(partial(self._scale, key))
                self._hooks.enter_context(parameter.register_hook(hook))

    def _scale(self, key: int, gradient: torch.Tensor | None) -> torch.Tensor | None:
        weight = self._applied[key] = self._expected()
        return None if weight == 1.0 or gradient is None else gradient * weight

    def apply(self, weight: float) -> None:
        """Complete a step's weighting; 0 also clears a NaN, as of an empty mean."""
        applied, self._applied = self._applied, {}
        if self._model.is_sharded or (weight == 1.0 and not applied):
            return
        by_factor: dict[float, list[torch.Tensor]] = {}
        for parameter in self._model.parameters:
            if parameter.grad is None:
                continue
            if not weight:
                parameter.grad.detach().zero_()
            elif (done := applied.get(id(parameter), 1.0)) not in (weight, 0.0):
                by_factor.setdefault(weight / done, []).append(parameter.grad)
        for factor, gradients in by_factor.items():
            scale_tensors(gradients, factor)

    def remove(self) -> None:
        """Remove the hooks."""
        self._hooks.close()
