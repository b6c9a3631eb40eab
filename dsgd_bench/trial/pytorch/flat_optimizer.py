"""Adapter that applies PyTorch optimizers to a flat model and a flat gradient."""

import copy
import inspect
from collections.abc import Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import numpy as np
import torch
from torch.optim import Optimizer

from dsgd_bench.algorithms.base import OptimizerUse
from dsgd_bench.arrays import HOST, Array, Device, Scratch, updates
from dsgd_bench.errors import AlgorithmError, ConfigError
from dsgd_bench.problems.pytorch.memory import FlatViews, ParameterViews, TorchContext
from dsgd_bench.trial.pytorch.shadow import ShadowParameters

SCHEDULED_KEYS = ("lr", "momentum", "betas", "weight_decay")
"""The keys of a parameter group that a schedule may change."""


class FlatOptimizer:
    """Applies PyTorch optimizers to any array that holds the whole model.

    The optimizers keep their own parameters, which are neither read nor written, and
    their state. One thread may call `descend` while another is in `update`.

    Parameters
    ----------
    parameters : sequence of torch.nn.Parameter
        The trainable parameters, in their order in the flat model.
    shards : sequence of torch.Tensor, optional
        The parameters' local shards, if the flat model holds only these. `update` does
        not support them.

    Attributes
    ----------
    lr_factor : float
        Multiplier of all learning rates, which the optimizers' groups do not show.

    Raises
    ------
    ConfigError
        If an optimizer needs a closure, wraps another one, or has a trainable parameter
        that is not in `parameters`.
    """

    def __init__(
        self,
        parameters: Sequence[torch.nn.Parameter],
        optimizers: Sequence[Optimizer],
        device: Device = HOST,
        shards: Sequence[torch.Tensor] = (),
    ) -> None:
        self.optimizers = list(optimizers)
        self.lr_factor = 1.0
        self._parameters = list(shards or parameters)
        self._shadows = ShadowParameters(parameters, shards)
        self._views = ParameterViews(self._shadows.shadows)
        self._slices = dict(zip(map(id, parameters), self._views.slices, strict=True))
        self._context = TorchContext(device, "optimizer")
        self._bound: tuple[FlatViews, frozenset[int]] | None = None
        self._gradient_copy: Array | None = None
        self._scratch: Scratch | None = None
        for optimizer in self.optimizers:
            self._check(optimizer)
            # Schedulers warn unless they see a step, and some ranks never update.
            vars(optimizer)["_opt_called"] = True
        self._writes_gradients = any(map(_may_write_gradients, self.optimizers))

    def _check(self, optimizer: Optimizer) -> None:
        name = type(optimizer).__name__
        try:
            inspect.signature(type(optimizer).step).bind(optimizer)
        except TypeError:
            raise ConfigError(
                f"optimizer {name} needs a closure, but the algorithm decides where "
                "gradients are computed: use an optimizer whose step() takes no "
                "arguments"
            ) from None
        if any(isinstance(value, Optimizer) for value in vars(optimizer).values()):
            raise ConfigError(
                f"optimizer {name} wraps another optimizer, which is not supported: "
                "use the inner optimizer, or a list of optimizers"
            )
        for group in optimizer.param_groups:
            for parameter in group["params"]:
                if parameter.requires_grad and id(parameter) not in self._slices:
                    raise ConfigError(
                        f"optimizer {name} has a parameter of shape "
                        f"{tuple(parameter.shape)} that is not in the model: create "
                        "the optimizer from the model's parameters"
                    )

    @property
    def _groups(self) -> list[dict[str, Any]]:
        return [group for each in self.optimizers for group in each.param_groups]

    @property
    def lr(self) -> float:
        """The learning rate of the first parameter group, times `lr_factor`."""
        return float(self.optimizers[0].param_groups[0]["lr"]) * self.lr_factor

    @property
    def learning_rates(self) -> list[tuple[slice, float]]:
        """Parts of the model, each with its group's learning rate times `lr_factor`."""
        if len({float(group["lr"]) for group in self._groups}) == 1:
            return [(slice(None), self.lr)]
        return [
            (self._slices[id(parameter)], float(group["lr"]) * self.lr_factor)
            for group in self._groups
            for parameter in group["params"]
            if parameter.numel() and id(parameter) in self._slices
        ]

    @property
    def use(self) -> OptimizerUse:
        """The properties that decide which algorithms accept these optimizers."""
        types, groups = [type(each) for each in self.optimizers], self._groups
        return OptimizerUse(
            " and ".join(dict.fromkeys(kind.__name__ for kind in types)),
            sgd=set(types) == {torch.optim.SGD}
            and not any(group["maximize"] for group in groups),
            momentum=any(group.get("momentum") for group in groups),
            weight_decay=any(group.get("weight_decay") for group in groups),
        )

    def current_rates(self) -> AbstractContextManager[None]:
        """Return a context, for one later use, that restores the current rates.

        These include the momentum and the weight decay, which a schedule may change.
        """
        rates = [
            {key: copy.deepcopy(group[key]) for key in SCHEDULED_KEYS if key in group}
            for group in self._groups
        ]
        return self._at_rates(rates, self.lr_factor)

    @contextmanager
    def _at_rates(self, rates: list[dict[str, Any]], factor: float) -> Iterator[None]:
        groups = list(zip(self._groups, rates, strict=False))
        later = [{key: group[key] for key in values} for group, values in groups]
        later_factor, self.lr_factor = self.lr_factor, factor
        for group, values in groups:
            group.update(values)
        try:
            yield
        finally:
            self.lr_factor = later_factor
            for (group, _), values in zip(groups, later, strict=True):
                group.update(values)

    def update(
        self, x: Array, g: Array, scale: float = 1.0, skip: Collection[int] = ()
    ) -> None:
        """Step `x` in place with the gradient `scale` * `g`, without modifying `g`.

        `skip` holds the indices of the parameters that have no gradient in this step.

        Raises
        ------
        AlgorithmError
            If `x` is not a whole model.
        """
        self._check_size(x)
        if scale != 1.0 or self._writes_gradients:
            if self._gradient_copy is None:
                self._gradient_copy = np.empty_like(g)
            g = np.multiply(g, scale, out=self._gradient_copy)
        lr_factor = self.lr_factor
        with self._context.on_stream():
            self._views.bind_model(x)
            self._bind_gradient(g, frozenset(skip))
            for optimizer in self.optimizers:
                self._shadows.step(optimizer, lr_factor)
            if self._context.device.type == "cuda":
                torch.cuda.current_stream(self._context.device).synchronize()

    def _bind_gradient(self, g: Array, skip: frozenset[int]) -> None:
        views, bound = self._views.views_of(g), self._bound
        if bound and bound[0] is views and bound[1] == skip:
            return
        for index, shadow in enumerate(self._shadows.shadows):
            shadow.grad = None if index in skip else views.parts[index].data
        # An optimizer that writes to the gradients may also replace them.
        self._bound = None if self._writes_gradients else (views, skip)

    def descend(self, x: Array, g: Array, scale: float = 1.0) -> None:
        """Compute ``x <- x - scale lr (g + wd x)`` with each group's lr and wd."""
        self._check_size(x)
        if self._scratch is None:
            self._scratch = Scratch(x)
        for group in self._groups:
            lr = scale * self.lr_factor * float(group["lr"])
            decay = float(group.get("weight_decay", 0.0))
            for parameter in group["params"]:
                part = self._slices.get(id(parameter))
                if part and part.stop > part.start:
                    updates.descend(x[part], g[part], lr, decay, self._scratch)

    def _check_size(self, x: Array) -> None:
        size = self._views.slices[-1].stop
        if x.size != max(size, 1):  # the vector of empty shards is padded
            raise AlgorithmError(
                f"the algorithm updates {x.size} of the model's {size} elements, but a "
                "PyTorch optimizer needs the whole model: use a built-in optimizer"
            )

    def release(self) -> None:
        """Drop all views of the arrays that were updated, so that they can be freed."""
        self._views.clear_cache()
        self._bound = self._gradient_copy = None
        for shadow, own in zip(self._shadows.shadows, self._parameters, strict=True):
            shadow.grad = None
            shadow.data = own.new_zeros(()).expand(own.shape)


def _may_write_gradients(optimizer: Optimizer) -> bool:
    """Return False for PyTorch's own optimizers, except for Nesterov SGD and hooks."""
    kind = type(optimizer)
    if getattr(torch.optim, kind.__name__, None) is not kind:
        return True
    hooks = optimizer._optimizer_step_pre_hooks, optimizer._optimizer_step_post_hooks
    nesterov = any(group.get("nesterov") for group in optimizer.param_groups)
    return any(hooks) or (nesterov and kind is torch.optim.SGD)
