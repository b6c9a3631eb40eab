"""The checks of a block's first steps, and the conditions under which each applies."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import torch

from dsgd_bench.pytorch.checks.identical_data import IdenticalDataCheck
from dsgd_bench.pytorch.internals import loss_reduction, observing_clipping, versions
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.parameters.model import LocalModel
from dsgd_bench.pytorch.settings import LoopSettings

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

ADDITIONS = {"Add", "Sub", "Neg"}
SAMPLE_LOSSES = {"Abs", "Pow"}
"""Operations whose sum is a loss, whereas a sum of products may be a weighted mean."""


class FirstStepChecks:
    """Warns of scripts that do not train as one process would; collective.

    Parameters
    ----------
    fabric : MpiFabric
        The fabric of all ranks, of which there are several.
    model : LocalModel
        The user's model.
    settings : LoopSettings
        The algorithm.
    has_shares : bool
        Whether a sampler divides each batch, and weights the gradients by the shares.
    in_framework : bool
        Whether an adapter runs the loop, and handles its loss and clipping.
    """

    def __init__(
        self,
        fabric: "MpiFabric",
        model: LocalModel,
        settings: LoopSettings,
        *,
        has_shares: bool,
        in_framework: bool,
    ) -> None:
        averages_gradients = "identical" in settings.algorithm.traits
        steps = 2 if averages_gradients and not has_shares else 1
        self._data = IdenticalDataCheck(fabric, model, steps)
        self._hooks, self._is_summed = ExitStack(), False
        self._has_clipped = False
        self._versions: dict[torch.Tensor, list[int]] = {}
        if fabric.rank or in_framework:
            return
        if has_shares:
            self._hooks.enter_context(observing_losses(self._note_loss))
        if averages_gradients and not model.is_sharded:
            self._hooks.enter_context(observing_clipping(self._note_clipping))
            hook = torch.utils.hooks.unserializable_hook(partial(self._note_grad))
            for parameter in model.parameters:
                handle = parameter.register_post_accumulate_grad_hook(hook)
                self._hooks.enter_context(handle)

    def _note_loss(self, loss: object) -> None:
        self._is_summed = is_summed(loss)

    def _note_clipping(self) -> None:
        self._has_clipped = True

    def _note_grad(self, parameter: torch.Tensor) -> None:
        if parameter.grad is not None:
            self._versions[parameter] = versions([parameter.grad])

    def check_step(self, *, has_weight: bool) -> None:
        """Check a step's gradients, before they are weighted or unscaled."""
        self._data.note_step()
        if self._is_summed and not has_weight:
            world.warn_once(
                "the loss is a sum over the batch, so BalancedSampler weights a rank's "
                "gradient by its share twice: use the mean, as with reduction='mean'"
            )
        if self._has_clipped and self._were_gradients_changed():
            world.warn_once(
                "the gradients were clipped between backward() and step(), which acts "
                "on each rank's gradient, and not on their average as under DDP: "
                "replace clip_grad_norm_ with DistributedOptimizer's max_grad_norm"
            )
        self.remove_hooks()

    def _were_gradients_changed(self) -> bool:
        noted = self._versions.items()
        return any(p.grad is not None and versions([p.grad]) != v for p, v in noted)

    def remove_hooks(self) -> None:
        """Stop watching the backward pass."""
        self._hooks.close()
        self._versions.clear()
        self._is_summed = self._has_clipped = False

    def close(self) -> None:
        """Complete the checks after the block's last pause; collective."""
        self.remove_hooks()
        self._data.close()


def _operation(node: Any) -> str:
    return str(node.name()).partition("Backward")[0]


def _inputs(node: Any) -> list[Any]:
    return [each for each, _ in node.next_functions if each is not None]


def is_summed(loss: object) -> bool:
    """Return whether some terms of `loss` are unscaled sums, and none is a mean."""
    pending = [node] if (node := getattr(loss, "grad_fn", None)) else []
    seen, has_sum = set(), False
    while pending:
        if (node := pending.pop()) in seen:
            continue
        seen.add(node)
        operation, reduction = _operation(node), loss_reduction(node)
        if operation in ("Mean", "Div") or reduction == "mean":
            return False
        if operation in ADDITIONS:
            pending += _inputs(node)
        elif operation == "Sum":
            has_sum |= any(map(_is_sample_loss, _inputs(node)))
        has_sum |= reduction == "sum"
    return has_sum


def _is_sample_loss(node: Any) -> bool:
    if _operation(node) not in SAMPLE_LOSSES:
        return loss_reduction(node) == "none"
    return not any(hasattr(each, "variable") for each in _inputs(node))  # a penalty


@contextmanager
def observing_losses(observe: Callable[[object], None]) -> Iterator[None]:
    """Pass the loss of each ``backward()`` to `observe`; PyTorch has no such hook."""
    autograd: Any = torch.autograd
    backward, is_active = autograd.backward, True

    def observed(tensors: Any, grad_tensors: Any = None, *args: Any, **kw: Any) -> None:
        if is_active and grad_tensors is None:
            observe(tensors)
        backward(tensors, grad_tensors, *args, **kw)

    autograd.backward = observed
    try:
        yield
    finally:
        is_active = False
        if autograd.backward is observed:  # or another wrapper still calls it
            autograd.backward = backward
