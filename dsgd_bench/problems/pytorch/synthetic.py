"""Gradients of a built-in PyTorch model on random data that stay on the device.

Unlike `adapter.TorchProblem`, this class trusts its module and does not probe it. It
allocates nothing before its first use, so a login node can plan a model of any size.

In float16 the loss is not scaled. The smallest gradients then underflow.
"""

import math
from collections.abc import Collection, Sequence
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, Device
from dsgd_bench.problems.base import Evaluation, ProblemExtras, ReadyCallback
from dsgd_bench.problems.pytorch.backend_flags import allow_tf32
from dsgd_bench.problems.pytorch.hooks import BackwardPass
from dsgd_bench.problems.pytorch.large_models import Architecture
from dsgd_bench.problems.pytorch.memory import ParameterViews, TorchContext
from dsgd_bench.problems.pytorch.parameters import ParameterGuard
from dsgd_bench.problems.pytorch.precision import (
    Autotuning,
    autocast_dtype,
    describe_mixed_precision,
)
from dsgd_bench.problems.pytorch.task import ModulePlacement

EVALUATION_SAMPLES = 2
"""Samples of the final loss, which only shows whether the model has stayed finite."""


def supports_gpus() -> bool:
    """Return whether this build of PyTorch can use GPUs, even if the host has none."""
    return bool(torch.version.cuda or torch.version.hip or torch.cuda.is_available())


class _Network(NamedTuple):
    module: torch.nn.Module
    views: ParameterViews
    backward: BackwardPass
    placement: ModulePlacement


class SyntheticProblem(ProblemExtras):
    """A built-in model with one random batch for all steps; see `Problem`."""

    def __init__(
        self,
        architecture: Architecture,
        samples: int,
        seed: int,
        dtype: np.dtype[Any],
        device: Device,
    ) -> None:
        self._architecture, self._seed, self._device = architecture, seed, device
        with torch.device("meta"):
            self.shapes = [tuple(p.shape) for p in architecture.build().parameters()]
        self.dimension = sum(map(math.prod, self.shapes))
        self.dtype, self.samples, self.data_bytes = dtype, samples, 0
        self.held: int | None = None
        self.labels: NDArray[np.int64] | None = None
        self.optimum: float | None = None
        self._inputs = self._targets = torch.empty(0)
        self._is_mixed, self._autotuning = device.precision == "mixed", Autotuning()

    def autotune_for(self, batch_sizes: Collection[int]) -> None:
        """Let cuDNN time its kernels in the first gradient of each of these sizes."""
        self._autotuning.batch_sizes = batch_sizes

    @cached_property
    def mixed_precision(self) -> str:  # type: ignore[override]  # it stays writable
        """The settings of ``compute.precision = "mixed"``; empty with another one."""
        if not self._is_mixed:
            return ""
        has_images = not self._architecture.is_text
        return describe_mixed_precision(autocast_dtype("mixed"), has_images=has_images)

    @cached_property
    def _network(self) -> _Network:
        context, precision = TorchContext(self._device), self._device.precision
        dtype = getattr(torch, self.dtype.name)
        allow_tf32(precision == "tf32")
        with context.on_stream(), context.device:
            module = self._architecture.build().to(dtype)
        views = ParameterViews(module.parameters(), channels_last=self._is_mixed)
        guard = ParameterGuard(module, views, "synthetic")
        backward = BackwardPass(views, guard, context)
        placement = ModulePlacement(context, dtype, autocast_dtype(precision))
        return _Network(module, views, backward, placement)

    def initial(self) -> Array:
        """Return the initial model, identical on every rank, as a new array."""
        module, views, _, placement = self._network
        views.clear_cache()
        views.release_gradient()
        x: Array = self._device.xp.empty(self.dimension, self.dtype)
        with placement.context.on_stream():
            placement.context.seed(self._seed)
            last = views.bind_model(x)[-1]
            for layer in module.modules():
                getattr(layer, "reset_parameters", lambda: None)()
            last[0].item()  # synchronizes the stream
        return x

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write the gradient of a batch of that size into `out`; return the loss."""
        _, views, backward, placement = self._network
        with placement.context.on_stream(), self._autotuning.for_batch(len(indices)):
            views.bind_gradient(out)
            loss = self._loss(x, len(indices))
            backward.run(loss, ready)
            return float(loss.item())

    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        """Return each model's loss on the first `EVALUATION_SAMPLES` samples."""
        del sample
        with self._network.placement.context.on_stream(), torch.no_grad():
            losses = [self._loss(x, EVALUATION_SAMPLES).item() for x in models]
        return [Evaluation(loss, math.nan) for loss in losses]

    def _loss(self, x: Array, count: int) -> torch.Tensor:
        module, views, _, placement = self._network
        if count > len(self._inputs):
            self._draw_samples(2 * count)  # a balanced share may grow
        views.bind_model(x)
        with placement.autocast():
            scores = module(self._inputs[:count])
            targets = self._targets[:count].flatten()
            return torch.nn.functional.cross_entropy(scores, targets)

    def _draw_samples(self, count: int) -> None:
        form, placement = self._architecture, self._network.placement
        generator = torch.Generator().manual_seed(self._seed)
        shape = (count, *form.shape)
        labels = shape if form.is_text else (count,)
        targets = torch.randint(form.classes, labels, generator=generator)
        if form.is_text:
            inputs = targets.roll(1, dims=1)
        else:
            inputs = torch.randn(shape, generator=generator, dtype=placement.dtype)
            if self._is_mixed:
                inputs = inputs.contiguous(memory_format=torch.channels_last)
        self._inputs = inputs.to(placement.context.device)
        self._targets = targets.to(placement.context.device)
