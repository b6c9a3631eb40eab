"""Observation of the denominators by which a user's loss or metric averages.

A batch's value is usually a sum divided by a count: of samples, of tokens that are not
ignored, or of class weights. Batches can be pooled exactly only with that count, which
the user's code does not return, so it is read from the PyTorch calls that it makes.
"""

import math
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from itertools import permutations
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

LABELS, RESULT = "labels", "result"
"""Names of the weight of a cross-entropy's labels, and of the final denominator."""

MAX_CANDIDATES = 8
"""Number of a function's last means, and of its last sums, that are considered."""

IGNORE_INDEX = -100
"""PyTorch's default for a label that does not count."""

_DIVISIONS = frozenset(("div", "div_", "divide", "true_divide", "__truediv__"))
_ELEMENTWISE_LOSSES = ("_loss", "cross_entropy", "_with_logits", "kl_div")


@dataclass
class Denominators:
    """The scalars that a function computed on one batch.

    Attributes
    ----------
    means : list of pairs
        The value and the denominator of every mean and quotient.
    sums : list
        Every sum, because Python code may divide by one.
    labels : list
        Total weight of the labels of every mean cross-entropy.
    """

    means: list[tuple[Any, Any]] = field(default_factory=list)
    sums: list[Any] = field(default_factory=list)
    labels: list[Any] = field(default_factory=list)

    @property
    def has_zero(self) -> bool:
        """Whether a mean was taken over nothing."""
        return any(float(count) == 0 for _, count in self.means)

    def named(self, value: float) -> dict[str, float]:
        """Return the possible weights of a batch whose result is `value`, by name."""
        means = [(float(a), float(b)) for a, b in self.means[-MAX_CANDIDATES:]]
        sums = [float(total) for total in self.sums[-MAX_CANDIDATES:]]
        quotients = [(a / b, b) for a, b in permutations(sums, 2) if b > 0]
        weights = {f"mean {k}": count for k, (_, count) in enumerate(means[::-1])}
        weights |= {f"sum {k}": total for k, total in enumerate(sums[::-1])}
        for result, count in quotients + means:
            if math.isclose(result, value, rel_tol=1e-6):
                weights[RESULT] = count
        if len(self.labels) == 1:
            weights[LABELS] = float(self.labels[0])
        return weights


def uncompiled() -> AbstractContextManager[Any]:
    """Return a context in which `torch.compile` has no effect, for probes."""
    if "torch._dynamo" in sys.modules and hasattr(torch.compiler, "set_stance"):
        stance: AbstractContextManager[Any] = torch.compiler.set_stance("force_eager")
        return stance
    return nullcontext()


@contextmanager
def observing() -> Iterator[Denominators]:
    """Record the denominators of the PyTorch calls in this context."""
    observed = Denominators()
    with uncompiled(), _Observer(observed):
        yield observed


class _Observer(TorchFunctionMode):  # type: ignore[misc]
    def __init__(self, observed: Denominators) -> None:
        super().__init__()
        self._observed = observed

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: object,
        args: tuple[Any, ...] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        result = func(*args, **(kwargs or {}))
        if _is_scalar(result) and args and isinstance(args[0], torch.Tensor):
            self._record(getattr(func, "__name__", ""), args, kwargs or {}, result)
        return result

    def _record(
        self, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any], result: Any
    ) -> None:
        observed, count = self._observed, None
        if name in ("sum", "count_nonzero"):
            observed.sums.append(result.detach().clone())  # it may change in place
        elif name in _DIVISIONS and len(args) > 1:
            count = args[1]
        elif name == "nanmean":
            count = (~args[0].isnan()).sum()
        elif kwargs.get("reduction", "mean") != "mean":
            return
        elif name in ("cross_entropy", "nll_loss") and len(args) > 1:
            count = _label_weight(args[0], args[1], kwargs)
            observed.labels.append(count)
        elif name == "mean" or name.endswith(_ELEMENTWISE_LOSSES):
            count = args[0].numel()
        if isinstance(count, int | float) or _is_scalar(count):
            observed.means.append((result.detach().clone(), count))


def _is_scalar(value: Any) -> bool:
    """Return whether a value is a real tensor of one element, with its own memory."""
    return (
        type(value) is torch.Tensor
        and value.numel() == 1
        and not value.is_complex()
        and not torch._C._functorch.is_functorch_wrapped_tensor(value)
    )


def _label_weight(
    scores: torch.Tensor, labels: torch.Tensor, options: Mapping[str, Any]
) -> Any:
    """Return the denominator of a mean cross-entropy or negative log-likelihood."""
    if labels.is_floating_point():  # class probabilities
        return scores.numel() // scores.shape[min(1, scores.ndim - 1)]
    counted = labels != options.get("ignore_index", IGNORE_INDEX)
    weight = options.get("weight")
    return counted.sum() if weight is None else weight[labels[counted].long()].sum()
