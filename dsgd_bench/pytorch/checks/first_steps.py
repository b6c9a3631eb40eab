"""The checks of a block's first steps, and the conditions under which each applies."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

import torch

from dsgd_bench.errors import LoopError
from dsgd_bench.pytorch.checks.identical_data import IdenticalDataCheck
from dsgd_bench.pytorch.internals import loss_reduction
from dsgd_bench.pytorch.parameters.model import LocalModel
from dsgd_bench.pytorch.settings import LoopSettings

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

ADDITIONS = {"Add", "Sub", "Neg"}
SAMPLE_LOSSES = {"Abs", "Pow"}
"""Operations whose sum is a loss, whereas a sum of products may be a weighted mean."""

SUM_MESSAGE = (
    "the loss is a sum over the batch, so BalancedSampler weights a rank's gradient by "
    "its share twice: use the mean, as with reduction='mean', and do not divide the "
    "gradients"
)


class FirstStepChecks:
    """Detects scripts that do not train as one process would; collective.

    Parameters
    ----------
    has_shares : bool
        Whether a sampler divides each batch, and weights the gradients by the shares.
    in_framework : bool
        Whether an adapter runs the loop, and handles its loss.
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
        self._hooks, self._has_sum = ExitStack(), False
        if has_shares and not in_framework:
            self._hooks.enter_context(observing_losses(self._note_loss))

    def _note_loss(self, has_sum: bool) -> None:
        self._has_sum = has_sum

    def check_step(self, *, has_weight: bool) -> None:
        """Check a step's gradients, before they are weighted or unscaled."""
        self._data.note_step()
        has_sum = self._has_sum
        self.remove_hooks()
        if has_sum and not has_weight:
            raise LoopError(SUM_MESSAGE)

    def remove_hooks(self) -> None:
        """Stop watching the backward pass."""
        self._hooks.close()
        self._has_sum = False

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
    return not any(map(_is_independent_of_batch, _inputs(node)))


def _is_independent_of_batch(node: Any) -> bool:
    """Return whether a term is a parameter, as in a penalty, or a mean."""
    if _operation(node) in ADDITIONS:
        return all(map(_is_independent_of_batch, _inputs(node)))
    return hasattr(node, "variable") or _operation(node) == "Mean"


@contextmanager
def observing_losses(observe: Callable[[bool], None]) -> Iterator[None]:
    """Pass `is_summed` to `observe` after ``backward()``; PyTorch has no such hook."""
    autograd: Any = torch.autograd
    backward, is_active = autograd.backward, True

    def observed(tensors: Any, grad_tensors: Any = None, *args: Any, **kw: Any) -> None:
        has_sum = is_active and grad_tensors is None and is_summed(tensors)
        backward(tensors, grad_tensors, *args, **kw)
        observe(has_sum)

    autograd.backward = observed
    try:
        yield
    finally:
        is_active = False
        if autograd.backward is observed:  # or another wrapper still calls it
            autograd.backward = backward
