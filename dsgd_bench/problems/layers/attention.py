"""Transformer layers for the host: embedding, layer normalization and attention.

Each matrix row is one position of a sequence, and the sequences are stored one after
another. All blocks update one matrix in place, the residual *stream*:
h <- h + block(norm(h)). Neither the stream nor its gradient is stored per block.
"""

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.layers import gather, matmul
from dsgd_bench.problems.layers.network import NetworkBuilder

EPSILON = 1e-5
"""Added to the variance of a row to avoid division by zero."""

NO_WEIGHTS = slice(0, 0)
"""Empty model slice for layers without parameters."""


class Embedding:
    """Token and position embeddings; see `Layer` for the methods.

    Formula   h = E[token] + P[position]
    Model     (E, P), of shape (vocabulary size, width) and (positions, width)
    Start     normal with variance 1 / width

    Parameters
    ----------
    builder : NetworkBuilder
        Allocates the layer's buffers and its slice of the model.
    sequences : NDArray[numpy.int64]
        Input tokens, shape (sequences, positions).
    out, grad_out : array of shape (sequences * positions, width)
        The residual stream, which this layer initializes, and its gradient.
    """

    def __init__(
        self,
        builder: NetworkBuilder,
        sequences: NDArray[np.int64],
        vocabulary_size: int,
        out: Array,
        grad_out: Array,
    ) -> None:
        length, width = sequences.shape[1], out.shape[1]
        self.part = builder.part((vocabulary_size, width), (length, width))
        self._tokens, self._out, self._grad_out = sequences.reshape(-1), out, grad_out
        self._shape, self._split = (-1, length, width), vocabulary_size * width
        self._identity: Array = np.eye(vocabulary_size, dtype=builder.dtype)
        self._one_hot = builder.rows(length * vocabulary_size).reshape(
            -1, vocabulary_size
        )

    def initialize(self, x: Array, random: np.random.Generator) -> None:
        """Draw the initial embeddings."""
        part = x[self.part]
        part[:] = random.normal(0.0, self._shape[-1] ** -0.5, part.shape)

    def forward(self, x: Array) -> None:
        """Write the embeddings into the residual stream."""
        part, (_, length, width) = x[self.part], self._shape
        gather(part[: self._split].reshape(-1, width), self._tokens, self._out)
        sequences = self._out.reshape(self._shape)
        sequences += part[self._split :].reshape(length, width)

    def backward(self, x: Array, g: Array) -> None:  # noqa: ARG002
        """Sum the stream's gradient by token and by position."""
        part, (_, length, width) = g[self.part], self._shape
        # Multiplying by a one-hot matrix is faster than numpy.add.at.
        gather(self._identity, self._tokens, self._one_hot)
        matmul(self._one_hot.T, self._grad_out, part[: self._split].reshape(-1, width))
        positions = part[self._split :].reshape(length, width)
        np.add.reduce(self._grad_out.reshape(self._shape), axis=0, out=positions)


class ResidualLayerNorm:
    """Residual addition followed by layer normalization.

    Formula   h <- h + block_output;  out = (h - row mean) / sqrt(variance + epsilon)

    There is no learned scale or shift (D. Groeneveld et al., "OLMo: Accelerating the
    science of language models", 2024), because the next layer's weights can absorb
    them. See `Layer` for the methods.

    Parameters
    ----------
    stream, out : arrays of shape (rows, width)
        The residual stream, updated in place, and the normalized output. `backward`
        overwrites `out`.
    grad_out : array, like `out`
        Gradient of `out`. Overwritten by `backward`.
    grad_in : array, like `stream`
        Gradient of the stream.
    block_output : array, like `stream`, optional
        Output of the previous block.
    last : bool
        Whether this is the last layer that reads the stream. If so, `backward`
        overwrites `grad_in`; otherwise it accumulates into it.
    """

    part = NO_WEIGHTS

    def __init__(
        self,
        stream: Array,
        out: Array,
        *,
        grad_out: Array,
        grad_in: Array,
        block_output: Array | None = None,
        last: bool = False,
    ) -> None:
        self._stream, self._out, self._block_output = stream, out, block_output
        self._grad_out, self._grad_in, self._last = grad_out, grad_in, last
        self._scales, self._means = np.empty((2, len(out), 1), out.dtype)

    def initialize(self, x: Array, random: np.random.Generator) -> None:
        """Do nothing, since the layer has no parameters."""

    def forward(self, x: Array) -> None:  # noqa: ARG002
        """Update the residual stream and write its normalized rows to `out`."""
        h, out, scales = self._stream, self._out, self._scales
        if self._block_output is not None:
            h += self._block_output
        np.subtract(h, self._mean(h), out=out)
        np.einsum("ij,ij->i", out, out, out=scales[:, 0])
        scales /= out.shape[1]
        scales += EPSILON
        np.sqrt(scales, out=scales)
        np.reciprocal(scales, out=scales)
        out *= scales

    def backward(self, x: Array, g: Array) -> None:  # noqa: ARG002
        """Compute the input gradient (e - mean(e) - out mean(e out)) / std.

        Here e is `grad_out`, the gradient of `out`.
        """
        out, grad_out, means = self._out, self._grad_out, self._means
        grad_out -= self._mean(grad_out)
        np.einsum("ij,ij->i", grad_out, out, out=means[:, 0])
        means /= out.shape[1]
        out *= means
        grad_out -= out
        grad_out *= self._scales
        if self._last:
            self._grad_in[...] = grad_out
        else:
            np.add(self._grad_in, grad_out, out=self._grad_in)

    def _mean(self, rows: Array) -> Array:
        """Return the mean of each row in a reused buffer."""
        np.add.reduce(rows, axis=1, keepdims=True, out=self._means)
        self._means /= rows.shape[1]
        return self._means


class Attention:
    """Causal multi-head self-attention; see `Layer` for the methods.

    Formula   out = softmax(Q K^T / sqrt(head size)) V for each head and sequence, where
              a position attends to itself and to earlier positions
    Source    A. Vaswani et al., "Attention is all you need", NeurIPS 2017, section 3.2

    Parameters
    ----------
    rows : array of shape (sequences * positions, 3 * width)
        Q, K and V concatenated along the columns, each ordered by head.
    out : array of shape (sequences * positions, width)
        Output, with the heads concatenated.
    heads : int
        Number of heads. Must divide the width.
    grad_weights : array of shape (sequences, heads, positions, positions)
        Scratch buffer for the backward pass, which layers may share.
    grad_out, grad_in : arrays, like `out` and `rows`
        Gradient of `out`, and output buffer for the gradient of `rows`.
    """

    part = NO_WEIGHTS

    def __init__(  # noqa: PLR0913 (every buffer is an argument)
        self,
        builder: NetworkBuilder,
        rows: Array,
        out: Array,
        heads: int,
        *,
        grad_weights: Array,
        grad_out: Array,
        grad_in: Array,
    ) -> None:
        length = grad_weights.shape[-1]
        self._inputs = _split_heads(rows, length, 3, heads)
        self._grad_in = _split_heads(grad_in, length, 3, heads)
        (self._out,) = _split_heads(out, length, 1, heads)
        (self._grad_out,) = _split_heads(grad_out, length, 1, heads)
        self._weights = builder.rows(grad_weights[0].size).reshape(grad_weights.shape)
        self._grad_weights = grad_weights
        self._sums: Array = np.empty((*grad_weights.shape[:-1], 1), out.dtype)
        self._causal_mask: Array = np.triu(
            np.full((length, length), -np.inf, out.dtype), 1
        )
        self._scale = self._out.shape[-1] ** -0.5

    def initialize(self, x: Array, random: np.random.Generator) -> None:
        """Do nothing, since the layer has no parameters."""

    def forward(self, x: Array) -> None:  # noqa: ARG002
        """Compute the attention weights and the weighted sums of the values."""
        (q, k, v), weights, sums = self._inputs, self._weights, self._sums
        np.matmul(q, k.swapaxes(-1, -2), out=weights)
        weights *= self._scale
        weights += self._causal_mask
        # Softmax is shift-invariant; subtracting the maximum prevents overflow in exp.
        weights -= np.maximum.reduce(weights, axis=-1, keepdims=True, out=sums)
        np.exp(weights, out=weights)
        weights /= np.add.reduce(weights, axis=-1, keepdims=True, out=sums)
        np.matmul(weights, v, out=self._out)

    def backward(self, x: Array, g: Array) -> None:  # noqa: ARG002
        """Compute the gradients of Q, K and V from the output gradient."""
        (q, k, v), (dq, dk, dv) = self._inputs, self._grad_in
        weights = self._weights
        grad_weights = self._grad_weights
        grad_out = self._grad_out
        np.matmul(weights.swapaxes(-1, -2), grad_out, out=dv)
        np.matmul(grad_out, v.swapaxes(-1, -2), out=grad_weights)
        # The row sums of weights * grad_weights equal those of out * grad_out.
        np.einsum("bhts,bhts->bht", self._out, grad_out, out=self._sums[..., 0])
        grad_weights -= self._sums
        grad_weights *= weights
        grad_weights *= self._scale
        np.matmul(grad_weights, k, out=dq)
        np.matmul(grad_weights.swapaxes(-1, -2), q, out=dk)


def _split_heads(rows: Array, length: int, parts: int, heads: int) -> Array:
    """Return a view of shape (parts, sequences, heads, positions, head size)."""
    return rows.reshape(
        -1, length, parts, heads, rows.shape[1] // parts // heads
    ).transpose(2, 0, 3, 1, 4)
