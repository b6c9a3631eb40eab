"""Detection of a loss that is a sum over the batch, from its autograd graph."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import torch

from dsgd_bench.pytorch.internals import loss_reduction

ADDITIONS = {"Add", "Sub", "Neg"}
SAMPLE_LOSSES = {"Abs", "Pow"}
"""Operations whose sum is a loss, whereas a sum of products may be a weighted mean."""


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
