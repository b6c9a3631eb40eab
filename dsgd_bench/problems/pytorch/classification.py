"""The task of the ``module`` setting: classification or regression of labeled data.

Formula   f(x) = mean over samples of -log softmax(module(input))[label]; for text, the
          mean over all bytes, which the module receives as int64 token indices
          For continuous labels, f(x) = mean over samples of (module(input) - label)^2
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn.functional import cross_entropy, mse_loss

from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader
from dsgd_bench.problems import text
from dsgd_bench.problems.base import ACCURACY, MetricInfo
from dsgd_bench.problems.data import LabeledData
from dsgd_bench.problems.pytorch.memory import TorchContext, as_tensor
from dsgd_bench.problems.pytorch.scoring import Score
from dsgd_bench.problems.pytorch.task import (
    Batch,
    Indices,
    ModulePlacement,
    Samples,
    logits_of,
    split_evenly,
)
from dsgd_bench.problems.sharing import ALONE, EVERY_BATCH, Team


@dataclass(frozen=True)
class _Workspace:
    """Buffers for one batch size. `host_indices` is a NumPy view of `index_tensor`."""

    host_indices: NDArray[np.int64]
    index_tensor: torch.Tensor
    device_indices: torch.Tensor
    inputs: torch.Tensor
    labels: torch.Tensor


class TensorSamples:
    """Samples in two tensors on the module's device; see `Samples` for the methods."""

    def __init__(
        self,
        inputs: torch.Tensor,
        labels: torch.Tensor,
        context: TorchContext,
        evaluation_batch: int,
    ) -> None:
        self._inputs = inputs.to(context.device)
        self._labels = labels.to(context.device)
        self._context, self._evaluation_batch = context, evaluation_batch
        self._workspaces: dict[int, _Workspace] = {}

    def __len__(self) -> int:
        return len(self._inputs)

    def batch(self, indices: Indices) -> Batch:
        """Gather a batch into buffers that are allocated once per batch size."""
        workspace = self._workspace(len(indices))
        np.copyto(workspace.host_indices, indices)
        on_device = workspace.device_indices
        if on_device is not workspace.index_tensor:
            on_device.copy_(workspace.index_tensor, non_blocking=True)
        torch.index_select(self._inputs, 0, on_device, out=workspace.inputs)
        torch.index_select(self._labels, 0, on_device, out=workspace.labels)
        return Batch(len(indices), workspace.labels, (workspace.inputs,))

    def copy(self, indices: Indices) -> Batch:
        """Return a batch in new memory."""
        on_device = as_tensor(np.ascontiguousarray(indices)).to(self._context.device)
        return Batch(len(indices), self._labels[on_device], (self._inputs[on_device],))

    def batches(self, indices: Indices, share: slice = EVERY_BATCH) -> Iterator[Batch]:
        """Yield copies of the samples, because a module may work in place."""
        return map(self.copy, split_evenly(indices, self._evaluation_batch)[share])

    statistics_batches = batches

    def _workspace(self, size: int) -> _Workspace:
        if size not in self._workspaces:
            index_tensor = self._context.index_buffer(size)
            self._workspaces[size] = _Workspace(
                host_indices=index_tensor.numpy(),
                index_tensor=index_tensor,
                device_indices=index_tensor.to(self._context.device),
                inputs=self._inputs.new_empty((size, *self._inputs.shape[1:])),
                labels=self._labels.new_empty((size, *self._labels.shape[1:])),
            )
        return self._workspaces[size]


class ClassificationTask:
    """Cross-entropy and accuracy of a module's logits; see `Task` for the methods.

    A sample may have one label per element, as in language modeling.
    """

    key = "module"
    metric: MetricInfo | None = ACCURACY
    lazy = False

    def __init__(
        self,
        name: str,
        module: torch.nn.Module,
        data: LabeledData,
        *,
        shape: tuple[int, ...],
        placement: ModulePlacement,
        evaluation_batch: int,
    ) -> None:
        def samples(inputs: NDArray[Any], labels: NDArray[Any]) -> Samples:
            shaped = as_tensor(inputs).view(len(inputs), *shape)
            context = placement.context
            return TensorSamples(shaped, as_tensor(labels), context, evaluation_batch)

        self.module, self.data_bytes = module, data.nbytes
        self.evaluation_batch = evaluation_batch
        self.train = samples(data.inputs, data.labels)
        self._held_out = samples(data.held_inputs, data.held_labels)
        self.validation: Samples | None = self._held_out
        self.labels: NDArray[np.int64] | None = data.sharding_classes()
        if data.labels.ndim > 1:
            self.labels = text.section_labels(len(data.labels))
        self._name, self._shape, self._classes = name, shape, data.classes
        self._placement, self._project = placement, loader.running(name)

    def forward(self, batch: Batch) -> torch.Tensor:
        """Return the logits, in the model's element type."""
        (inputs,) = batch.args
        if not inputs.is_floating_point():  # byte tokens
            inputs = inputs.long()
        # torch.compile imports the module that defines a layer.
        with self._project, self._placement.autocast():
            logits = logits_of(self.module(inputs))
        self._check_logits(logits, tuple(batch.target.shape))
        return logits.to(self._placement.dtype)

    def loss(self, output: torch.Tensor, batch: Batch) -> torch.Tensor:
        """Return the mean cross-entropy."""
        return cross_entropy(output.flatten(0, -2), batch.target.flatten().long())

    @np.errstate(over="ignore", invalid="ignore")  # divergence is a valid result
    def score(self, indices: Indices, *, validation: bool, team: Team = ALONE) -> Score:
        """Return the means; the error is that of `sampling.summarize_losses`."""
        samples = self._held_out if validation else self.train

        def measure(batch: Batch) -> tuple[NDArray[np.float64], float]:
            output = self.forward(batch)
            metric = self.metric_sum(output, batch) if validation else np.nan
            return self.group_losses(output, batch), metric

        results = team.collect(map(measure, samples.batches(indices, team.share)))
        losses = np.concatenate([part for part, _ in results])
        total, n, error = sum(metric for _, metric in results), len(indices), 0.0
        if n < len(samples):
            variance = losses.var(ddof=1) if n > 1 else np.nan
            error = float(np.sqrt(variance / n * (1 - n / len(samples))))
        return Score(float(losses.mean()), error, total / n)

    def group_losses(self, output: torch.Tensor, batch: Batch) -> NDArray[np.float64]:
        """Return the cross-entropy of each sample."""
        labels = batch.target.flatten().long()
        losses = cross_entropy(output.flatten(0, -2), labels, reduction="none")
        means: NDArray[np.float64]
        means = losses.double().view(batch.size, -1).mean(1).cpu().numpy()
        return means

    def metric_sum(self, output: torch.Tensor, batch: Batch) -> float:
        """Return the number of correct labels per label of a sample."""
        correct = int((output.argmax(-1) == batch.target).sum().item())
        return correct / int(batch.target[0].numel())

    def input_advice(self) -> tuple[str, str]:
        """Return the shape of a sample, and how to change it."""
        return (
            f"samples of shape {self._shape}",
            "set the problem setting shape to the module's input shape",
        )

    def _check_logits(self, logits: object, labels: tuple[int, ...]) -> None:
        """Reject an output that is not one tensor with a score for every class."""
        if isinstance(logits, torch.Tensor):
            if logits.shape[:-1] == labels and logits.shape[-1] >= self._classes:
                return
            output = f"shape {tuple(logits.shape)}"
        else:
            output = f"type {type(logits).__name__}"
        mode = "training" if self.module.training else "evaluation"
        name = loader.format_name(self._name)
        raise ConfigError(
            f"problem setting module = {name} returns {output} for "
            f"{labels[0]} samples in {mode} mode; it must return logits of shape "
            f"{(*labels, self._classes)} in both modes, as one tensor or as the "
            "attribute or key 'logits'"
        )


class RegressionTask(ClassificationTask):
    """Mean squared error of a module with one output; it has no metric."""

    metric = None

    def loss(self, output: torch.Tensor, batch: Batch) -> torch.Tensor:
        """Return the mean squared error."""
        return mse_loss(output.flatten(), batch.target)

    def group_losses(self, output: torch.Tensor, batch: Batch) -> NDArray[np.float64]:
        """Return the squared error of each sample."""
        errors: NDArray[np.float64]
        errors = (output.flatten() - batch.target).double().square().cpu().numpy()
        return errors

    def metric_sum(self, output: torch.Tensor, batch: Batch) -> float:  # noqa: ARG002
        """Return NaN."""
        return np.nan

    def _check_logits(self, logits: object, labels: tuple[int, ...]) -> None:
        if getattr(logits, "shape", None) not in (labels, (*labels, 1)):
            name = loader.format_name(self._name)
            raise ConfigError(
                f"problem setting module = {name} must return one value per "
                f"sample for regression: a tensor of shape {(*labels, 1)}"
            )


def checked_shape(shape: tuple[int, ...], features: int) -> tuple[int, ...]:
    """Validate and return the shape of a sample, which is flat by default."""
    if not shape:
        return (features,)
    if min(shape) < 1 or int(np.prod(shape)) != features:
        raise ConfigError(
            f"problem setting shape is {shape}, but a sample has {features} values; "
            "give positive sizes with that product, or remove the setting"
        )
    return shape
