"""Small byte-level transformer language model.

Formula   h = E[byte] + P[position]; then in each layer
          h <- h + attention(norm(h) W_1) W_2;  h <- h + max(0, norm(h) W_3) W_4
          scores = norm(h) W_5;  f(x) = mean of -log softmax(scores)[next byte]
Model     x = (E, P, then W_1 to W_4 of each layer, W_5), one flat vector; each W is
          followed by its bias
Start     E and P normal with variance 1 / width, each W with variance 2 / fan-in
Source    A. Vaswani et al., "Attention is all you need", NeurIPS 2017; pre-norm blocks
          as in A. Radford et al., "Language models are unsupervised multitask
          learners", 2019
Optimum   unknown; the loss is not convex

A sample is an excerpt of the text. The loss is in nats per byte: perplexity is
exp(loss), and bits per byte are loss / log(2).
"""

from collections.abc import Sequence
from typing import cast

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import HOST, Array, Device
from dsgd_bench.arrays.compiled import host_kernels
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import text
from dsgd_bench.problems.base import Evaluation, ReadyCallback
from dsgd_bench.problems.classifier import BatchNetwork, Classifier, ClassifierSettings
from dsgd_bench.problems.layers import Dense, Layer, NetworkBuilder, SequentialNetwork
from dsgd_bench.problems.layers.attention import Attention, Embedding, ResidualLayerNorm
from dsgd_bench.problems.sampling import draw_subsample, summarize_losses
from dsgd_bench.spec.ranges import LayerCount, SmallPositiveInt

FEED_FORWARD_RATIO = 4
"""Ratio of the feed-forward width (between W_3 and W_4) to the model width."""

KERNEL_MAX_PARAMETERS = 250_000
"""Largest model for the host kernels, which need its weights to stay in the cache."""

KERNEL_WORKSPACE_BYTES = 2**20
"""Memory for the activations in a host kernel, which declines if it needs more."""


class Transformer(Classifier):
    """Prediction of the next byte by a transformer; see `Problem` for the methods.

    Accuracy is the fraction of held-out bytes that are predicted correctly. A small
    float32 model runs in one C kernel, so only an emulated backward pass can overlap
    its communication.

    Parameters
    ----------
    file : str
        Path of a UTF-8 text. The default is Python's built-in documentation.
    length : int
        Sequence (context) length in bytes.
    width : int
        Embedding dimension, which is the width of the residual stream.
    heads : int
        Attention heads per layer. Must divide `width`.
    layers : int
        Number of layers, each with an attention block and a feed-forward block.
    seed : int
        Seed of the initial model.
    dtype : str
        ``"float32"`` or ``"float64"``.
    device : Device
        Compute device. Only the host is supported.

    Raises
    ------
    ConfigError
        If a setting is invalid, or the text is missing or too short.
    """

    chunk = 64

    def __init__(  # noqa: PLR0913 (every setting is an argument)
        self,
        *,
        file: str = "",
        length: SmallPositiveInt = 32,
        width: SmallPositiveInt = 32,
        heads: LayerCount = 4,
        layers: LayerCount = 2,
        seed: int = 0,
        dtype: str = "float32",
        device: Device = HOST,
    ) -> None:
        if device.kind != "cpu":
            raise ConfigError(
                "problem transformer runs only on the CPU: remove compute.device, "
                "or use the problem torch"
            )
        if width % heads:
            raise ConfigError(
                f"problem setting width is {width}; it must be a multiple of "
                f"heads = {heads}"
            )
        self._length, self._width = length, width
        self._heads, self._depth = heads, layers
        corpus = text.load(file, length)
        self._vocabulary_size = corpus.classes
        super().__init__(
            corpus, ClassifierSettings(0.0, seed, dtype, device, recorded=False)
        )
        self.labels = text.section_labels(self.samples)
        self.data_bytes = corpus.nbytes // 2 + self.labels.nbytes  # labels alias inputs
        self.fused = (
            self.dtype == np.float32 and self.dimension <= KERNEL_MAX_PARAMETERS
        )
        workspace = np.empty(KERNEL_WORKSPACE_BYTES if self.fused else 0, np.uint8)
        self._kernel_setup = workspace, corpus.classes, length, width, heads, layers

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write the mean gradient over `indices` into `out`; return the mean loss."""
        batch = self._inputs, self._labels, np.ascontiguousarray(indices, np.int64)
        loss = host_kernels.transformer_gradient(x, out, *(batch + self._kernel_setup))
        if loss is None:
            return super().gradient(x, indices, out, ready)
        if ready is not None:
            for layer in reversed(self._template_network.layers):
                if layer.part.stop > layer.part.start:
                    ready(layer.part)
        return loss

    @np.errstate(over="ignore", invalid="ignore")
    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        data, kernel = self._data, host_kernels.transformer_losses
        setup = self._kernel_setup
        subsample = draw_subsample(self.samples, sample, self.sample_seed)
        indices = np.arange(self.samples) if subsample is None else subsample
        training = data.inputs, data.labels, indices.astype(np.int64)
        held_out = data.held_inputs, data.held_labels, np.arange(len(data.held_inputs))
        losses = np.empty((len(models), len(indices)))
        held_losses = np.empty(len(data.held_inputs))
        accuracies, validation = [], []
        for x, row in zip(models, losses, strict=True):
            hits = kernel(x, held_losses, *(held_out + setup))
            if hits is None or kernel(x, row, *(training + setup)) is None:
                return super().evaluate(models, sample)
            accuracies.append(hits / data.held_labels.size)
            validation.append(
                float(held_losses.mean()) if self.evaluates_validation_loss else np.nan
            )
        penalties = [0.0] * len(models)
        return summarize_losses(losses, self.samples, penalties, accuracies, validation)

    def build(self, builder: NetworkBuilder) -> SequentialNetwork:
        return _TransformerBuilder(
            builder, self._length, self._width, self._heads
        ).network(self._depth, self._vocabulary_size)

    def _gather_batch(self, batch: BatchNetwork) -> None:
        """Fill the inputs and labels, converting the stored bytes to int64."""
        inputs = cast(NDArray[np.int64], batch.network.inputs)
        labels = batch.network.labels.reshape(inputs.shape)
        for row, sample in enumerate(batch.indices):
            inputs[row] = self._inputs[sample]
            labels[row] = self._labels[sample]


class _TransformerBuilder:
    """Builder for the transformer layers around one residual stream.

    Each layer keeps its own activations, but the gradient buffers are shared.
    """

    def __init__(
        self, builder: NetworkBuilder, length: int, width: int, heads: int
    ) -> None:
        self._builder, self._length = builder, length
        self._width, self._heads = width, heads
        self._stream, self._grad_stream, self._block_output = (
            self._rows(width) for _ in range(3)
        )
        self._grad_normalized = self._rows(width)
        self._grad_attended = self._rows(width)
        self._grad_qkv = self._rows(3 * width)
        self._grad_hidden = self._rows(FEED_FORWARD_RATIO * width)
        shape = builder.count, heads, length, length
        self._grad_weights = self._rows(heads * length).reshape(shape)
        self.layers: list[Layer] = []

    def network(self, depth: int, vocabulary_size: int) -> SequentialNetwork:
        """Return a network with `depth` layers between embedding and logits."""
        sequences = np.zeros((self._builder.count, self._length), np.int64)
        stream = self._stream, self._grad_stream
        self.layers.append(
            Embedding(self._builder, sequences, vocabulary_size, *stream)
        )
        for _ in range(depth):
            self._add_attention()
            self._add_feed_forward()
        scores = self._rows(vocabulary_size)
        self._add_dense(
            self._add_norm(last=True), scores, scores, self._grad_normalized
        )
        return SequentialNetwork(self._builder, self.layers, sequences, scores)

    def _add_attention(self) -> None:
        qkv, attended = self._rows(3 * self._width), self._rows(self._width)
        self._add_dense(self._add_norm(), qkv, self._grad_qkv, self._grad_normalized)
        attention = Attention(
            self._builder,
            qkv,
            attended,
            self._heads,
            grad_weights=self._grad_weights,
            grad_out=self._grad_attended,
            grad_in=self._grad_qkv,
        )
        self.layers.append(attention)
        self._add_dense(
            attended, self._block_output, self._grad_stream, self._grad_attended
        )

    def _add_feed_forward(self) -> None:
        hidden = self._rows(FEED_FORWARD_RATIO * self._width)
        self._add_dense(
            self._add_norm(),
            hidden,
            self._grad_hidden,
            self._grad_normalized,
            relu=True,
        )
        self._add_dense(
            hidden, self._block_output, self._grad_stream, self._grad_hidden
        )

    def _add_norm(self, *, last: bool = False) -> Array:
        """Append a residual addition and layer normalization; return the output."""
        out = self._rows(self._width)
        norm = ResidualLayerNorm(
            self._stream,
            out,
            grad_out=self._grad_normalized,
            grad_in=self._grad_stream,
            block_output=self._block_output if len(self.layers) > 1 else None,
            last=last,
        )
        self.layers.append(norm)
        return out

    def _add_dense(
        self,
        rows: Array,
        out: Array,
        grad_out: Array,
        grad_in: Array,
        *,
        relu: bool = False,
    ) -> None:
        n, m = rows.shape[1], out.shape[1]
        part = self._builder.part((n, m), (m,))
        self.layers.append(
            Dense(rows, out, part, grad_out=grad_out, grad_in=grad_in, relu=relu)
        )

    def _rows(self, columns: int) -> Array:
        """Allocate one row for each position of each sequence in the batch."""
        return self._builder.rows(self._length * columns).reshape(-1, columns)
