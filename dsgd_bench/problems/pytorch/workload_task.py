"""The task of the ``workload`` setting: the user's model, datasets, loss and metric."""

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from numbers import Real
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils.data import Subset, TensorDataset

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.base import MetricInfo
from dsgd_bench.problems.pytorch.broadcasting import find_broadcast
from dsgd_bench.problems.pytorch.datasets import DatasetSamples
from dsgd_bench.problems.pytorch.loader_pool import LoaderPool, Request
from dsgd_bench.problems.pytorch.measurement import Measurement, Quantity, WorkloadMeter
from dsgd_bench.problems.pytorch.pooling_probe import PoolingMethod, choose_method
from dsgd_bench.problems.pytorch.precision import move_module
from dsgd_bench.problems.pytorch.scoring import Score
from dsgd_bench.problems.pytorch.task import (
    Batch,
    Indices,
    ModulePlacement,
    Samples,
    logits_of,
    output_field,
)
from dsgd_bench.problems.pytorch.user_code import UserCode
from dsgd_bench.problems.pytorch.workload import Workload
from dsgd_bench.problems.sharing import ALONE, Team

PROBED_SAMPLES = 7
"""Size of the batch that reveals broadcasting; few other dimensions have this size."""

PRIVATE_RANDOMNESS = (
    "The workload's samples differ between two readings with the same seeds, so "
    "algorithms do not see the same data, and a simulation differs from an MPI run. "
    "Draw from the global generators of torch, numpy.random or random, which are "
    "seeded for every batch, or seed your own generator from one of them."
)

FULL_BATCHES = (
    "The workload fails on batch sizes other than yours, so balanced all-reduce cannot "
    "balance, and evaluations drop an incomplete last batch."
)


class WorkloadScorer:
    """Pools the loss and the metric over batches, as `calibrate` found to be exact."""

    def __init__(
        self, meter: WorkloadMeter, code: UserCode, device: torch.device
    ) -> None:
        self._meter, self._code, self._device = meter, code, device
        self._methods: dict[Quantity, PoolingMethod] = {
            "loss": PoolingMethod(),
            "metric": PoolingMethod(),
        }

    def calibrate(
        self, quantity: Quantity, samples: DatasetSamples, tolerance: float, batch: int
    ) -> str:
        """Choose how a quantity is pooled; return a warning, or an empty string."""
        method = choose_method(self._meter, samples, quantity, tolerance, batch)
        self._methods[quantity] = method
        return method.caveat

    @property
    def sums_loss(self) -> bool:
        """Whether the loss of a batch is the sum over its samples."""
        return self._methods["loss"].pooling.scale == "sum"

    def score(
        self, samples: DatasetSamples, indices: Indices, team: Team, *, metric: bool
    ) -> Score:
        """Evaluate the module, in its current mode, on some of the samples."""
        quantities: list[Quantity] = ["loss", "metric"] if metric else ["loss"]
        own = samples.batches(indices, team.share)
        results = team.collect(self._measure(batch, quantities) for batch in own)
        batches = {name: [each[name] for each in results] for name in quantities}
        error = 0.0
        if (unread := 1 - len(indices) / len(samples)) > 0:
            losses = [batch.value for batch in batches["loss"]]
            error = self._methods["loss"].pooling.standard_error(losses) * unread**0.5
        return Score(
            self._pool(batches["loss"]),
            error,
            self._pool(batches["metric"]) if metric else math.nan,
        )

    def _measure(
        self, batch: Batch, quantities: Sequence[Quantity]
    ) -> dict[Quantity, Measurement]:
        """Measure a batch, and keep on the host the tensors that will be joined."""
        return {
            name: _moved(result, torch.device("cpu"))
            if self._methods[name].joins
            else replace(result, arguments=(), structure=None)
            for name, result in self._meter.measure(batch, quantities).items()
        }

    def _pool(self, batches: Sequence[Measurement]) -> float:
        quantity = batches[0].quantity
        method = self._methods[quantity]
        if method.joins and len(batches) > 1:
            if self._meter.are_joinable(batches):
                return self._meter.join([_moved(b, self._device) for b in batches])
            if not method.fits:
                raise self._code.error(
                    f"has a {quantity} that is not a mean, and outputs whose shapes "
                    "differ between batches",
                    "pad all samples to one shape, or raise evaluation_batch to the "
                    "size of the dataset",
                )
        return method.pooling.pool([batch.value for batch in batches])


def _moved(result: Measurement, device: torch.device) -> Measurement:
    return replace(result, arguments=tuple(t.to(device) for t in result.arguments))


class WorkloadTask:
    """Training of a validated `Workload`; see `Task` for the methods.

    `source` builds the workload again in a loader process, to which it is pickled.
    """

    key = "workload"
    lazy = True

    def __init__(
        self,
        workload: Workload,
        code: UserCode,
        placement: ModulePlacement,
        source: Callable[[], tuple[Workload, UserCode]],
    ) -> None:
        self._source = source
        self.pool: LoaderPool | None = None
        self._workload, self._code, self._placement = workload, code, placement
        self.module: torch.nn.Module = workload.model
        self.labels: NDArray[np.int64] | None = workload.labels
        self.data_bytes = _tensor_bytes([workload.train, workload.validation])
        self.evaluation_batch = workload.evaluation_batch
        self.has_own_loss = workload.loss is None
        self._meter = WorkloadMeter(self)
        self._scorer = WorkloadScorer(self._meter, code, placement.context.device)
        self._sets = [DatasetSamples(workload, "train", code, placement)]
        self.train: Samples = self._sets[0]
        self.validation: Samples | None = None
        if workload.validation is not None:
            self._sets.append(DatasetSamples(workload, "validation", code, placement))
            self.validation = self._sets[1]
        self.metric: MetricInfo | None = None
        if workload.metric is not None:
            self.metric = MetricInfo(workload.metric_name, workload.higher_is_better)
        for function in (workload.loss, workload.metric):
            if isinstance(function, torch.nn.Module):  # it may have class weights
                move_module(function, placement.context.device, placement.dtype, ())

    @property
    def sums_loss(self) -> bool:
        """Whether `calibrate` has found that the loss is a sum over the samples."""
        return self._scorer.sums_loss

    @contextmanager
    def loaders(self, count: int) -> Iterator[None]:
        """Read the batches of steps and of evaluations in `count` other processes."""
        with closing(LoaderPool(count, self._source, self._placement.dtype)) as pool:
            self._use(pool)
            try:
                yield
            finally:
                self._use(None)

    def _use(self, pool: LoaderPool | None) -> None:
        self.pool = pool
        for samples in self._sets:
            samples.pool = pool

    def step_batch(self, plan: Callable[[int], tuple[Indices, int]]) -> Batch:
        """Return a step's batch; ``plan(k)`` gives samples and seed k steps later."""
        if self.pool is None:
            return self.train.batch(plan(0)[0])
        steps = map(plan, range(1 + self.pool.depth))
        requests = [Request("train", tuple(i.tolist()), seed) for i, seed in steps]
        return self._sets[0].prefetched(self.pool, requests)

    def forward(self, batch: Batch) -> Any:
        """Return the model's output."""
        with (
            self._code.running(
                lambda: f"calling {_describe_call(batch)}", self.input_advice()[1]
            ),
            self._placement.autocast(),
        ):
            return self.module(*batch.args, **batch.kwargs)

    def loss(self, output: Any, batch: Batch) -> torch.Tensor:
        """Return the value of the loss function, or else the model's own loss."""
        if self._workload.loss is None:
            loss = output_field(self._name_pair(output), "loss")
            loss = output if loss is None else loss
            source = "has no loss function, and its model returns"
            remedy = (
                "give loss, or make the model return a scalar loss or (logits, loss) "
                "(Hugging Face models need 'labels' in the batch)"
            )
        else:
            with (
                self._code.running(lambda: "computing the loss"),
                self._placement.autocast(),
            ):
                loss = self._workload.loss(self._loss_input(output), batch.target)
            source = "has a loss function that returns"
            remedy = (
                "return the mean over the batch as a scalar tensor. If the model "
                "computes the loss, wrap it in a module that returns it, and omit loss"
            )
        is_tensor = isinstance(loss, torch.Tensor)
        if not (is_tensor and loss.numel() == 1 and loss.is_floating_point()):
            raise self._code.error(f"{source} {_describe(loss)}", remedy)
        if torch.is_grad_enabled() and not loss.requires_grad:
            raise self._code.error(
                "has a loss that does not depend on the model's parameters",
                "compute it from the output with differentiable operations",
            )
        return loss.reshape(())

    def score(self, indices: Indices, *, validation: bool, team: Team = ALONE) -> Score:
        """Return the values that the functions would give for one batch."""
        metric = validation and self.metric is not None
        return self._scorer.score(self._sets[validation], indices, team, metric=metric)

    def calibrate(self, tolerance: float, batch: int) -> list[str]:
        """Find how batches are pooled, in evaluation mode; return any warnings."""
        calibrate = partial(self._scorer.calibrate, tolerance=tolerance, batch=batch)
        caveats = [calibrate("loss", max(self._sets, key=len))]
        if self.metric is not None:
            caveats.append(calibrate("metric", self._sets[1]))
        return list(filter(None, [*self._find_broadcasts(), *caveats]))

    def is_reproducible(self) -> bool:
        """Return whether equal seeds give equal samples."""
        return all(samples.is_reproducible() for samples in self._sets)

    def summarize_first_samples(self) -> list[list[float]]:
        """Return summaries of the first training and validation samples."""
        summaries = []
        for samples in self._sets:
            summaries += samples.summarize_first()
        return summaries

    def summarize_spread_samples(self) -> list[list[float]]:
        """Return summaries of evenly spaced training and validation samples."""
        return [row for samples in self._sets for row in samples.summarize_spread()]

    def _find_broadcasts(self) -> Iterator[str]:
        checked: dict[Quantity, DatasetSamples] = {}
        if not self.has_own_loss:
            checked["loss"] = self._sets[0]
        if self.metric is not None:
            checked["metric"] = self._sets[1]
        for quantity, samples in checked.items():
            count = min(len(samples), samples.evaluation_batch, PROBED_SAMPLES)
            indices = samples.split(np.arange(count), count)[0]
            with suppress(ConfigError):  # an evaluation reports it, if it occurs there
                yield find_broadcast(self, samples.fixed_batch(indices), quantity)

    def use_full_batches(self, size: int) -> None:
        """Evaluate only batches of this size, or of any size if it is 0."""
        for samples in self._sets:
            samples.full_batch = size

    def is_unlabeled(self, batch: Batch) -> bool:
        """Return whether the loss of a batch is a mean over nothing."""
        return self._meter.measure(batch, ["loss"])["loss"].value.is_empty

    def undefined_loss_error(self, indices: Indices, validation: bool) -> ConfigError:
        """Return the error for samples on which the initial loss is not finite."""
        samples, part = self._sets[validation], ("train", "validation")[validation]
        for numbers in samples.split(indices, samples.evaluation_batch):
            batch = samples.fixed_batch(numbers)
            loss = self._meter.measure(batch, ["loss"])["loss"].value
            if not (loss.is_empty or np.isfinite(loss.value)):
                return self.error(
                    f"has the loss {loss.value} at the initial model, on the {part} "
                    f"samples {numbers.tolist()}",
                    "check these samples for NaN and infinity",
                )
        return self.error(
            f"has no finite loss on {part} at the initial model",
            "check that its samples have labels that are not ignored",
        )

    def error(self, fault: str, remedy: str) -> ConfigError:
        """Return an error that names the workload."""
        return self._code.error(fault, remedy)

    def metric_value(self, output: Any, batch: Batch) -> float:
        """Return the metric of a batch."""
        if self._workload.metric is None:
            return np.nan
        with self._code.running(lambda: "computing the metric"):
            value = self._workload.metric(self.prediction(output), batch.target)
        if isinstance(value, torch.Tensor | np.ndarray) and set(value.shape) <= {1}:
            value = value.item()
        if not isinstance(value, Real):
            raise self._code.error(
                f"has a metric that returns {_describe(value)}",
                "return one number, the mean over the batch",
            )
        return float(value)

    def _name_pair(self, output: Any) -> Any:
        """Return the output ``(logits, loss)``, in either order, as a dictionary.

        The user's own loss function gets a tuple as it is.
        """
        if not (self.has_own_loss and type(output) in (tuple, list)):
            return output
        losses = [x for x in output if isinstance(x, torch.Tensor) and x.ndim == 0]
        if len(output) != 2 or len(losses) != 1:
            return output
        return {"loss": losses[0], "logits": output[output[0] is losses[0]]}

    def input_advice(self) -> tuple[str, str]:
        """Return a description of the inputs, and a remedy if the model fails."""
        return "its samples", "fix the error in the model or in its inputs"

    def _loss_input(self, output: Any) -> Any:
        """Return the `prediction`; a gradient under autocast leaves its type alone.

        A training script does so too, and widening a language model's logits would take
        a tenth of its step. Evaluations keep their precision.
        """
        if self._placement.autocast_dtype is not None and torch.is_grad_enabled():
            return logits_of(output)
        return self.prediction(output)

    def prediction(self, output: Any) -> Any:
        """Return the logits or the output; a tensor gets the model's element type."""
        value = logits_of(self._name_pair(output))
        if isinstance(value, torch.Tensor) and value.is_floating_point():
            return value.to(self._placement.dtype)
        return value


def _tensor_bytes(datasets: list[Any]) -> int:
    """Return the size of the tensors in datasets; other storage is not visible."""
    tensors: dict[int, int] = {}
    for dataset in datasets:
        source = dataset
        while isinstance(source, Subset):
            source = source.dataset
        for tensor in source.tensors if isinstance(source, TensorDataset) else ():
            tensors[id(tensor)] = tensor.nbytes
    return sum(tensors.values())


def _describe_call(batch: Batch) -> str:
    """Return a forward pass as text, such as ``model(float32[2, 8], mask=bool[2])``."""

    def brief(value: object) -> str:
        if isinstance(value, torch.Tensor):
            return f"{str(value.dtype).removeprefix('torch.')}{list(value.shape)}"
        return type(value).__name__

    keywords = (f"{key}={brief(value)}" for key, value in batch.kwargs.items())
    return f"model({', '.join([*map(brief, batch.args), *keywords])})"


def _describe(value: object) -> str:
    if isinstance(value, torch.Tensor):
        return f"a tensor of shape {tuple(value.shape)} and type {value.dtype}"
    return "None" if value is None else f"an object of type {type(value).__name__}"
