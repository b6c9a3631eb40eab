"""Detection of a loss or metric that broadcasts outputs against labels.

Outputs of shape (B,) minus labels of shape (B, 1) compare every output with every
label. The result is a valid loss, from which a model learns only the mean label.
"""

from collections.abc import Callable, Mapping
from typing import Any

import torch
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_flatten

from dsgd_bench.problems.pytorch.denominators import uncompiled
from dsgd_bench.problems.pytorch.measurement import Functions, Quantity
from dsgd_bench.problems.pytorch.task import Batch


def find_broadcast(functions: Functions, batch: Batch, quantity: Quantity) -> str:
    """Return a warning if a function pairs each output with other samples' labels."""
    output = functions.forward(batch)
    observer = _BroadcastObserver(batch)
    compute = functions.loss if quantity == "loss" else functions.metric_value
    with uncompiled(), observer:
        compute(output, batch)
    if not observer.shapes:
        return ""
    outputs, labels = observer.shapes
    return (
        f"The workload's {quantity} broadcasts outputs of shape {outputs} against "
        f"labels of shape {labels}, which compares every output with the labels of all "
        "samples. Unless that is intended, the results are wrong: give both one shape, "
        "for example with target.view_as(output)."
    )


class _BroadcastObserver(TorchFunctionMode):  # type: ignore[misc]
    """Follows the tensors that derive from the labels alone, until they meet others."""

    def __init__(self, batch: Batch) -> None:
        super().__init__()
        self._size = batch.size
        self._labels = {id(tensor): tensor for tensor in _tensors(batch.target)}
        self.shapes: tuple[tuple[int, ...], ...] = ()

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: object,
        args: tuple[Any, ...] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        result = func(*args, **(kwargs or {}))
        operands = _tensors((args, dict(kwargs or {})))
        labels = [tensor for tensor in operands if id(tensor) in self._labels]
        others = [tensor for tensor in operands if id(tensor) not in self._labels]
        if labels and not any(tensor.shape[:1] == (self._size,) for tensor in others):
            self._labels |= {id(tensor): tensor for tensor in _tensors(result)}
        elif labels and isinstance(result, torch.Tensor) and not self.shapes:
            shapes = tuple(others[0].shape), tuple(labels[0].shape)
            reduces = getattr(func, "__name__", "").endswith("_loss")
            crossed = _crossed_shape(*shapes, self._size)
            if crossed and (reduces or result.shape == crossed):
                self.shapes = shapes
        return result


def _crossed_shape(
    a: tuple[int, ...], b: tuple[int, ...], size: int
) -> tuple[int, ...]:
    """Return the broadcast shape if it has the batch dimension twice; otherwise ()."""
    short, long = sorted((a, b), key=len)
    extra = len(long) - len(short)
    if not (size > 1 and extra and a[:1] == b[:1] == (size,) and long[extra] == 1):
        return ()
    return (*long[:extra], *map(max, short, long[extra:]))


def _tensors(values: Any) -> list[torch.Tensor]:
    return [leaf for leaf in tree_flatten(values)[0] if isinstance(leaf, torch.Tensor)]
