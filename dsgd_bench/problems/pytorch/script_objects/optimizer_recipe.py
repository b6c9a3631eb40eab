"""The recipe that rebuilds a script's optimizer instances for a trial's parameters."""

import inspect
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch.optim import Optimizer

from dsgd_bench.problems.pytorch.user_code import UserCode
from dsgd_bench.spec.schema import check_choice

Group = dict[str, Any]
"""A group's options; its ``params`` are indices into the trainable parameters."""

SCHEDULER_KEYS = ("initial_lr", "max_lr", "min_lr", "base_momentum", "max_momentum")
"""The keys that PyTorch's schedulers add to a group."""


@dataclass(frozen=True)
class OptimizerPart:
    """The class, the constructor's arguments and the groups of one optimizer."""

    kind: type[Optimizer]
    arguments: dict[str, Any]
    groups: list[Group]


@dataclass(frozen=True)
class OptimizerRecipe:
    """Optimizers without their parameters and state; each group has its peak rate."""

    parts: list[OptimizerPart]

    @property
    def groups(self) -> list[Group]:
        """The groups of all optimizers."""
        return [group for part in self.parts for group in part.groups]

    @property
    def lr(self) -> float:
        """The highest peak rate, to which the other groups keep their ratios."""
        return max((float(group["lr"]) for group in self.groups), default=0.0)

    def __call__(
        self, named: Sequence[tuple[str, torch.Tensor]], *, lr: float, **options: Any
    ) -> list[Optimizer]:
        """Build the optimizers for the trainable parameters, in the model's order.

        The `options` replace the values of all groups that have them.
        """
        known = {key for group in self.groups for key in group} - {"params", "lr"}
        for key in options:
            check_choice(key, sorted(known), f"the key optimizer.options.{key}")
        optimizers = []
        for part in self.parts:
            groups = []
            for group in part.groups:
                changes = {key: options[key] for key in options.keys() & group.keys()}
                changes["params"] = [named[index][1] for index in group["params"]]
                changes["lr"] = lr * (group["lr"] / self.lr)
                groups.append(group | changes)
            optimizers.append(part.kind(groups, **part.arguments))
        return optimizers


def read_recipe(
    optimizers: Sequence[Optimizer], model: torch.nn.Module, code: UserCode
) -> OptimizerRecipe:
    """Return the recipe of unused optimizers that together train the whole model.

    Raises
    ------
    ConfigError
        If a trial could not train as they do.
    """
    trained = {p: name for name, p in model.named_parameters() if p.requires_grad}
    indices = {parameter: index for index, parameter in enumerate(trained)}
    parts = [_read_part(optimizer, indices, code) for optimizer in optimizers]
    recipe = OptimizerRecipe([part for part in parts if part.groups])
    owned = {index for group in recipe.groups for index in group["params"]}
    for index, name in enumerate(trained.values()):
        if index not in owned:
            raise code.error(
                f"has an optimizer without the trainable parameter {name}",
                "freeze it with requires_grad_(False), or list all optimizers",
            )
    if not recipe.lr > 0:
        raise code.error(
            f"has an optimizer with the rate {recipe.lr:g}", "give it the peak rate"
        )
    return recipe


def _read_part(
    optimizer: Optimizer, indices: dict[Any, int], code: UserCode
) -> OptimizerPart:
    kind = type(optimizer)
    if kind.__module__.startswith("accelerate."):
        raise code.error(
            "has an optimizer that Accelerate has prepared",
            "create the Workload before accelerator.prepare",
        )
    if kind.__module__.startswith("torch.distributed."):
        raise code.error(
            f"has a {kind.__name__} as optimizer, which needs a process group",
            "give an instance of the optimizer that it wraps",
        )
    # Adagrad has a state from the start, with a step count of 0.
    if any(state and state.get("step", 1) for state in optimizer.state.values()):
        raise code.error(
            "has an optimizer that has already trained",
            "start the script without its checkpoint",
        )
    groups = []
    for group in optimizer.param_groups:
        own = [indices.get(p) for p in group["params"] if p.requires_grad]
        if None in own:
            raise code.error(
                "has an optimizer with parameters that are not the model's",
                "give one module that has all trained parameters",
            )
        # A scheduler has already lowered "lr" for its warm-up.
        peak = group.get("max_lr", group.get("initial_lr", group.get("lr")))
        if own:
            changes = {"params": own, "lr": float(peak or 0)}
            groups.append(_copy_options(group) | changes)
    accepted = inspect.signature(kind).parameters
    defaults = _copy_options(optimizer.defaults)
    arguments = {key: value for key, value in defaults.items() if key in accepted}
    return OptimizerPart(kind, arguments, groups)


def _copy_options(options: Group) -> Group:
    """Return the options that hold for any parameters on any device."""
    dropped = ("params", "param_names", *SCHEDULER_KEYS)
    copy = {key: value for key, value in options.items() if key not in dropped}
    if isinstance(copy.get("lr"), torch.Tensor):
        copy["lr"] = float(copy["lr"])
    if copy.get("capturable"):
        copy["capturable"] = False
    return copy
