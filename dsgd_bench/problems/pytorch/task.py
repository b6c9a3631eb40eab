"""The `Task` protocol: the module, data and loss that the PyTorch adapter trains."""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any, Protocol

import numpy as np
import torch
from numpy.typing import NDArray

from dsgd_bench.problems.base import MetricInfo
from dsgd_bench.problems.pytorch.memory import TorchContext
from dsgd_bench.problems.pytorch.scoring import Score
from dsgd_bench.problems.sharing import ALONE, EVERY_BATCH, Team

Indices = NDArray[np.integer[Any]]


@dataclass(frozen=True)
class Batch:
    """The arguments of a forward pass over `size` samples, and their target."""

    size: int
    target: Any
    args: tuple[Any, ...] = ()
    kwargs: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class ModulePlacement:
    """The device and floating-point types with which a module runs."""

    context: TorchContext
    dtype: torch.dtype
    autocast_dtype: torch.dtype | None = None

    def autocast(self) -> AbstractContextManager[Any]:
        """Return the context for a forward pass."""
        context: AbstractContextManager[Any] = nullcontext()
        if self.autocast_dtype is not None:
            context = torch.autocast(self.context.device.type, self.autocast_dtype)
        return context


class Samples(Protocol):
    """A training or validation set, which yields batches on the module's device."""

    def __len__(self) -> int:
        """Return the number of samples."""

    def batch(self, indices: Indices) -> Batch:
        """Return a batch, whose memory the next call may reuse."""

    def copy(self, indices: Indices) -> Batch:
        """Return a batch in new memory."""

    def batches(self, indices: Indices, share: slice = EVERY_BATCH) -> Iterator[Batch]:
        """Split the samples into batches for evaluation, and yield a `share`."""

    def statistics_batches(
        self, indices: Indices, share: slice = EVERY_BATCH
    ) -> Iterator[Batch]:
        """Like `batches`, in the batches that estimate running statistics."""


class Task(Protocol):
    """A module with its data and loss.

    Attributes
    ----------
    key : str
        The problem setting that names the task: ``module`` or ``workload``.
    module : torch.nn.Module
        The module, on the host.
    train, validation : Samples
        The data; `validation` may be None.
    labels : array of shape (samples,) or None
        Class of each training sample, for non-IID sharding.
    data_bytes : int
        Size of the data that is known to be in memory.
    metric : MetricInfo or None
        The metric that `score` computes.
    lazy : bool
        Whether the user's code produces the samples on demand.
    evaluation_batch : int
        The most samples in a batch of `score`.
    """

    key: str
    module: torch.nn.Module
    train: Samples
    validation: Samples | None
    labels: NDArray[np.int64] | None
    data_bytes: int
    metric: MetricInfo | None
    lazy: bool
    evaluation_batch: int

    def forward(self, batch: Batch) -> Any:
        """Run the module, and return its output."""

    def loss(self, output: Any, batch: Batch) -> torch.Tensor:
        """Return the mean loss of a batch, as a scalar."""

    def score(self, indices: Indices, *, validation: bool, team: Team = ALONE) -> Score:
        """Evaluate training samples, or validation samples with the metric."""

    def input_advice(self) -> tuple[str, str]:
        """Return a description of the inputs, and a remedy if the module fails."""


def output_field(output: Any, name: str) -> Any:
    """Return an attribute or item of a module's output, or None if it has neither."""
    if isinstance(output, Mapping) and name in output:
        return output[name]
    return getattr(output, name, None)


def logits_of(output: Any) -> Any:
    """Return the ``logits`` of a module's output, or the output if it has none."""
    logits = output_field(output, "logits")
    return output if logits is None else logits


def split_evenly(indices: Indices, limit: int) -> list[Indices]:
    """Split indices into the fewest parts of nearly equal sizes of at most `limit`."""
    return np.array_split(indices, -(-len(indices) // limit))
