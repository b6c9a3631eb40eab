"""The workload of a ``LightningModule``, whose loss comes from ``training_step``."""

import inspect
from dataclasses import replace
from typing import Any

import torch
from torch.utils._pytree import tree_leaves

from dsgd_bench.problems.pytorch.user_code import UserCode
from dsgd_bench.problems.pytorch.workload import Workload

STEP_HOOKS = (
    *("on_before_batch_transfer", "on_after_batch_transfer", "on_train_batch_start"),
    *("backward", "on_after_backward", "on_before_optimizer_step", "optimizer_step"),
    *("configure_gradient_clipping", "on_before_zero_grad", "on_train_batch_end"),
)
"""The hooks that can change a step, and that no trial calls."""


def find_package(value: object, name: str) -> str:
    """Return the package of Lightning with an object's base class `name`, or ``""``."""
    for kind in type(value).__mro__:
        package = kind.__module__.rsplit(".", 2)[0]
        if kind.__name__ == name and "lightning" in package:
            return package
    return ""


def reject_hooks(owner: object, names: tuple[str, ...], code: UserCode) -> None:
    """Raise `ConfigError` if the user has defined one of these methods."""
    for name in names:
        origin = getattr(getattr(owner, name, None), "__module__", "lightning.")
        if not origin.startswith(("lightning.", "pytorch_lightning.")):
            raise code.error(
                f"has {type(owner).__name__}.{name}, which no trial calls",
                "move its work into the loader, training_step or the optimizer, or "
                "leave it out here if it does not change the training",
            )


def adapt(workload: Workload, code: UserCode) -> Workload:
    """Give a ``LightningModule`` without a loss function its step and optimizer."""
    module, optimizer = workload.model, workload.optimizer
    if workload.loss is not None or not find_package(module, "LightningModule"):
        return workload
    if not module.automatic_optimization:
        raise code.error("has manual optimization", "let Lightning take the steps")
    reject_hooks(module, STEP_HOOKS, code)
    if optimizer is None:
        remedy = "give optimizer, or use Workload.of(trainer)"
        with code.running(lambda: "calling configure_optimizers", remedy):
            optimizer = module.configure_optimizers()
    found = [x for x in tree_leaves(optimizer) if isinstance(x, torch.optim.Optimizer)]
    signature = inspect.signature(module.training_step)
    index = (0,) if len(signature.parameters) > 1 or "*" in str(signature) else ()

    class TrainingStep(torch.nn.Module):  # an offer stores a local class by value
        _dsgd_takes_batch = True

        def forward(self, batch: Any) -> Any:
            module._device = next(self.parameters()).device  # only its to() sets it
            return module.training_step(batch, *index)

        def train(self, mode: bool = True) -> Any:
            for layer in self, *module.modules():  # Lightning keeps their modes
                layer.training = mode and layer not in evaluated
            return self

    evaluated = [layer for layer in module.modules() if not layer.training]
    model: Any = TrainingStep()
    for name in "_modules", "_parameters", "_buffers", "_non_persistent_buffers_set":
        vars(model)[name] = vars(module)[name]  # a child's tensors would get a prefix
    vars(module).update(dict.fromkeys(("log", "log_dict"), lambda *_, **__: None))
    return replace(workload, model=model, optimizer=found or optimizer)
