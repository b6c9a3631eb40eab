"""Base class of neural network classifiers: mini-batches, loss and evaluation.

Formula   f(x) = mean over samples of -log softmax(scores)[label] + (c / 2) ||x||^2
          or, for regression, mean of (score - target)^2 + (c / 2) ||x||^2

A network is built once per batch size, with all of its buffers preallocated. On a GPU,
all work from the sample indices to the loss is captured once in a CUDA graph and then
replayed (`dsgd_bench.arrays.cuda_graphs`), because most kernels take less time to run
than to launch individually.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import HOST, Array, Device, Scratch, axpy, rng
from dsgd_bench.arrays.cuda_graphs import CudaGraphCache
from dsgd_bench.arrays.layers import conv_kernels, gather
from dsgd_bench.problems.base import (
    Evaluation,
    ProblemExtras,
    ReadyCallback,
    check_at_least,
    parse_dtype,
)
from dsgd_bench.problems.data import LabeledData
from dsgd_bench.problems.layers import (
    BatchNorm,
    DenseBatchNorm,
    Layer,
    NetworkBuilder,
    SequentialNetwork,
)
from dsgd_bench.problems.sampling import Losses, draw_subsample, summarize_losses
from dsgd_bench.problems.sharing import ALONE, EVERY_BATCH, Team

MAX_MEASURED_BATCH = 512
"""Largest batch size whose memory use is measured rather than extrapolated."""

EVALUATION_SAMPLES = 512
"""Samples per evaluation chunk; a chunk stays in cache while every model reads it."""

STATISTICS_BATCHES = 16
"""Training batches used to estimate batch normalization statistics for evaluation."""


class Selection(NamedTuple):
    """Samples to evaluate; `read` returns a chunk's inputs and labels on the device.

    A rank therefore uploads only the chunks that it evaluates.
    """

    size: int
    read: Callable[[slice], tuple[Array, NDArray[np.int64]]]


class BatchNetwork:
    """A network for one batch size, and the buffer of its sample indices."""

    def __init__(self, network: SequentialNetwork, builder: NetworkBuilder) -> None:
        self.network, self.builder = network, builder
        xp = builder.device.xp
        self.indices: NDArray[np.int64] = xp.zeros(builder.count, np.int64)


@dataclass(frozen=True)
class ClassifierSettings:
    """Settings common to all classifiers, other than their layers and data.

    Attributes
    ----------
    regularization : float
        L2 regularization coefficient c.
    dtype : str
        ``"float32"`` or ``"float64"``.
    recorded : bool
        Whether GPU kernels are captured in a CUDA graph.

    Raises
    ------
    ConfigError
        If `regularization` is negative or NaN.
    """

    regularization: float
    seed: int
    dtype: str
    device: Device
    recorded: bool

    def __post_init__(self) -> None:
        check_at_least(0, regularization=self.regularization)


class Classifier(ProblemExtras):
    """A neural network trained on labeled data; see `Problem` for the methods.

    Raises
    ------
    ConfigError
        If a setting is invalid.
    """

    chunk = EVALUATION_SAMPLES

    def __init__(self, data: LabeledData, setup: ClassifierSettings) -> None:
        self.dtype = parse_dtype(setup.dtype)
        device = setup.device
        self._data, self._device, self._precision = data, device, device.precision
        self._inputs, self._labels = _to_device(data.inputs, data.labels, device)
        self.samples = len(data.inputs)
        self.held: int | None = len(data.held_inputs)
        self.evaluates_validation_loss = data.regression  # it has no accuracy
        self.data_bytes = data.nbytes
        self.labels: NDArray[np.int64] | None = data.sharding_classes()
        self.preprocessing = data.preprocessing
        self.optimum: float | None = None
        self._seed = self.sample_seed = setup.seed
        self._regularization = setup.regularization
        # Weights are drawn on the host.
        self._template_network = self._build_batch(1, HOST).network
        self.dimension = self._template_network.dimension
        self.shapes = self._template_network.shapes
        self._scratch = Scratch(device.xp.empty(self.dimension, self.dtype))
        self._batches: dict[int, BatchNetwork] = {}
        self._statistics: list[tuple[Array, Array]] = []
        self._run_captured = CudaGraphCache(device, enabled=setup.recorded)
        self.captures_graphs = setup.recorded and device.has_graphs

    def build(self, builder: NetworkBuilder) -> SequentialNetwork:
        """Build the network for one batch size."""
        raise NotImplementedError

    def work_bytes(self, count: int) -> int:
        """Return the bytes of activations and workspace for one batch size.

        Batches larger than `MAX_MEASURED_BATCH` are not allocated; their size is
        extrapolated.
        """
        if count > MAX_MEASURED_BATCH:
            return self.work_bytes(MAX_MEASURED_BATCH) * count // MAX_MEASURED_BATCH
        return self._build_batch(count, HOST).builder.nbytes

    def initial(self) -> Array:
        """Return the initial model, identical on every rank, as a new array."""
        x: Array = np.zeros(self.dimension, self.dtype)
        self._template_network.initialize(x, rng.generator(self._seed, "initial"))
        return self._device.put(x)

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write the mean gradient over `indices` into `out`; return the mean loss."""
        count = len(indices)
        if count not in self._batches:
            self._batches[count] = self._build_batch(count)
        batch = self._batches[count]
        self._load_indices(batch, indices)
        if ready is None:
            self._run_captured(count, x, out, partial(self._gradient, batch, x, out))
        else:
            self._gradient_by_layer(batch, x, out, ready)
        return float(batch.network.loss[0]) + self._penalty_on_host(x)

    def _gradient(self, batch: BatchNetwork, x: Array, out: Array) -> None:
        """Compute the loss and gradient of a batch whose indices are loaded."""
        self._forward_and_loss(batch, x)
        network = batch.network
        network.backward(x, out)
        self._regularize(x, out, network, slice(0, self.dimension))

    def _gradient_by_layer(
        self, batch: BatchNetwork, x: Array, out: Array, ready: ReadyCallback
    ) -> None:
        """Compute the gradient layer by layer, with one CUDA graph per layer."""
        network, count = batch.network, len(batch.indices)
        self._run_captured(
            (count, "forward"), x, out, partial(self._forward_and_loss, batch, x)
        )
        for index, layer in enumerate(reversed(network.layers)):
            work = partial(self._backward_layer, network, layer, x, out)
            self._run_captured((count, index), x, out, work)
            if layer.part.stop > layer.part.start:
                ready(layer.part)

    def _forward_and_loss(self, batch: BatchNetwork, x: Array) -> None:
        """Compute the loss and its gradient with respect to the logits."""
        self._gather_batch(batch)
        batch.network.forward(x)
        batch.network.compute_loss()

    def _backward_layer(
        self, network: SequentialNetwork, layer: Layer, x: Array, out: Array
    ) -> None:
        """Compute the final gradient of one layer, including regularization."""
        layer.backward(x, out)
        if layer.part.stop > layer.part.start:
            self._regularize(x, out, network, layer.part)

    def _regularize(
        self, x: Array, out: Array, network: SequentialNetwork, part: slice
    ) -> None:
        """Add the L2 gradient to a slice and, on a GPU, the L2 term to the loss."""
        c = self._regularization
        if c > 0:
            axpy(c, x[part], out[part], self._scratch)  # out <- out + c x
            if arrays.on_gpu(x):
                conv_kernels().add_l2_penalty(c, x[part], network.loss)

    def _penalty_on_host(self, x: Array) -> float:
        return 0.0 if arrays.on_gpu(x) else self._penalty(x)

    def _penalty(self, x: Array) -> float:
        c = self._regularization
        return 0.5 * c * float(np.dot(x, x)) if c > 0 else 0.0

    def _build_batch(self, count: int, device: Device | None = None) -> BatchNetwork:
        builder = NetworkBuilder(
            count, device or self._device, self.dtype, self._precision
        )
        return BatchNetwork(self.build(builder), builder)

    def _load_indices(self, batch: BatchNetwork, indices: NDArray[np.intp]) -> None:
        """Copy the sample indices to the network's device."""
        arrays.copy_from_host(np.asarray(indices, np.int64), batch.indices)

    def _gather_batch(self, batch: BatchNetwork) -> None:
        """Fill the network's inputs and labels."""
        inputs = cast(Array, batch.network.inputs)
        gather(self._inputs, batch.indices, inputs)
        gather(self._labels, batch.indices, batch.network.labels)

    @np.errstate(over="ignore", invalid="ignore")
    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        """Compute each model's training loss and held-out accuracy; see `Problem`.

        With batch normalization each model needs its own statistics, so the models are
        evaluated one at a time.
        """
        if not _batch_norms(self._template_network):
            return self._evaluate_together(models, sample)
        evaluations = []
        for x in models:
            self._estimate_statistics(x)
            evaluations += self._evaluate_together([x], sample)
        return evaluations

    def _evaluate_together(
        self, models: Sequence[Array], sample: int
    ) -> list[Evaluation]:
        networks, training = dict[int, SequentialNetwork](), self._subsample(sample)
        losses = np.empty((len(models), training.size))
        for k, part, network in self._forward_in_chunks(models, training, networks):
            losses[k, part] = _sample_losses(network, part)
        sums = np.zeros((len(models), 2))
        for k, _, net in self._forward_in_chunks(models, self._held_out(), networks):
            sums[k] += self._held_out_sums(net)
        return self._summarize(models, losses, sums)

    @np.errstate(over="ignore", invalid="ignore")
    def evaluate_shared(
        self, x: Array, sample: int, team: Team, validation_sample: int = 0
    ) -> Evaluation:
        """Evaluate a model together with other ranks; see `SharedEvaluation`."""
        del validation_sample  # the held-out set is never sampled
        if team is ALONE:
            return self.evaluate([x], sample)[0]
        if _batch_norms(self._template_network):
            self._estimate_statistics(x)
        forward = partial(self._forward_in_chunks, [x], networks={}, share=team.share)
        losses = team.collect(
            _sample_losses(network, part)
            for _, part, network in forward(self._subsample(sample))
        )
        sums = team.collect(
            self._held_out_sums(network) for _, _, network in forward(self._held_out())
        )
        all_losses = np.concatenate(losses, dtype=float)[None]
        return self._summarize([x], all_losses, np.sum(sums, axis=0)[None])[0]

    def _subsample(self, sample: int) -> Selection:
        """Return the training samples on which losses are estimated."""
        total = len(self._data.inputs)
        indices = draw_subsample(total, sample, self.sample_seed)

        def read(part: slice) -> tuple[Array, NDArray[np.int64]]:
            if indices is None:
                return self._inputs[part], self._labels[part]
            rows, data = indices[part], self._data
            return _to_device(data.inputs[rows], data.labels[rows], self._device)

        return Selection(total if indices is None else len(indices), read)

    def _held_out(self) -> Selection:
        inputs, labels = self._data.held_inputs, self._data.held_labels

        def read(part: slice) -> tuple[Array, NDArray[np.int64]]:
            return _to_device(inputs[part], labels[part], self._device)

        return Selection(len(inputs), read)

    def _held_out_sums(self, network: SequentialNetwork) -> tuple[float, float]:
        """Return a chunk's correct labels and total loss; NaN where there is none."""
        correct = loss = np.nan
        if not self._data.regression:
            correct = int((network.scores.argmax(axis=1) == network.labels).sum())
        if self.evaluates_validation_loss:
            loss = float(network.evaluate_losses().sum(dtype=float))
        return correct, loss

    def _summarize(
        self, models: Sequence[Array], losses: Losses, held_out_sums: Array
    ) -> list[Evaluation]:
        penalties = [self._penalty(x) for x in models]
        means = held_out_sums / self._data.held_labels.size
        total = len(self._data.inputs)
        return summarize_losses(losses, total, penalties, *means.T.tolist())

    def _forward_in_chunks(
        self,
        models: Sequence[Array],
        samples: Selection,
        networks: dict[int, SequentialNetwork],
        share: slice = EVERY_BATCH,
    ) -> Iterator[tuple[int, slice, SequentialNetwork]]:
        """Yield (model index, sample slice, network) after each forward pass.

        `networks` caches the networks by batch size, and `share` selects the chunks.
        """
        for start in range(0, samples.size, self.chunk)[share]:
            part = slice(start, min(start + self.chunk, samples.size))
            count = part.stop - start
            if count not in networks:
                networks[count] = self._evaluation_network(count)
            network = networks[count]
            inputs, labels = samples.read(part)
            self._set_inputs(network, inputs)
            network.labels[...] = labels.reshape(-1)
            for k, x in enumerate(models):
                network.forward(x)
                yield k, part, network

    def _estimate_statistics(self, x: Array) -> None:
        """Estimate the batch normalization statistics at `x` from training data.

        The mean is the average of the batch means. The variance is computed over all
        the samples together, as if they formed one batch.
        """
        count = min(self.chunk, self.samples)
        network = self._build_batch(count).network
        layers = _batch_norms(network)
        self._statistics = [
            (np.zeros_like(layer.mean), np.zeros_like(layer.mean)) for layer in layers
        ]
        starts = range(
            0, min(STATISTICS_BATCHES * count, self.samples - count + 1), count
        )
        for start in starts:
            self._set_inputs(network, self._inputs[start : start + count])
            network.forward(x)
            for layer, (mean, square) in zip(layers, self._statistics, strict=True):
                np.add(mean, layer.mean, out=mean)
                np.add(square, layer.variance + layer.mean**2, out=square)
        for mean, square in self._statistics:
            np.divide(mean, len(starts), out=mean)
            np.divide(square, len(starts), out=square)
            np.subtract(square, mean**2, out=square)

    def _evaluation_network(self, count: int) -> SequentialNetwork:
        """Return a network for `count` samples, with the estimated statistics."""
        network = self._build_batch(count).network
        layers = _batch_norms(network)
        for layer, (mean, variance) in zip(layers, self._statistics, strict=True):
            layer.mean[...] = mean
            layer.variance[...] = variance
            layer.training = False
        return network

    def _set_inputs(self, network: SequentialNetwork, rows: Array) -> None:
        """Copy samples into the network's input buffer."""
        cast(Array, network.inputs)[...] = rows


def _batch_norms(network: SequentialNetwork) -> list[BatchNorm | DenseBatchNorm]:
    kinds = BatchNorm, DenseBatchNorm
    return [layer for layer in network.layers if isinstance(layer, kinds)]


def _sample_losses(network: SequentialNetwork, part: slice) -> Array:
    """Return the loss of each sample of a chunk, after its forward pass."""
    loss = network.evaluate_losses().reshape(part.stop - part.start, -1)
    labels_per_sample = loss.shape[1]
    means: Array = loss.sum(axis=1) / labels_per_sample  # `mean` has more overhead
    return means


def _to_device(
    inputs: Array, labels: NDArray[np.int64], device: Device
) -> tuple[Array, NDArray[np.int64]]:
    """Return the samples on `device`, without a copy if it is the host."""
    if device.kind == "cpu":
        return inputs, labels
    return device.put(inputs), device.put(labels)
