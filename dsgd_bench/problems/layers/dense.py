"""A fully connected layer.

Formula   out = h W + b, optionally followed by ReLU; W has shape (in, out)
Model     (W, b)
Start     W normal with variance 2 / in, b = 0 (K. He et al., "Delving deep into
          rectifiers", ICCV 2015, section 2.2)
"""

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.layers import (
    add_bias,
    bias_backward,
    bias_relu,
    bias_relu_backward,
    matmul,
)


class Dense:
    """A fully connected layer; see `Layer` for the methods.

    Parameters
    ----------
    rows, out : array of shape (images, in), (images, out)
        Input and output.
    part : slice
        Slice of the model that holds W followed by b.
    grad_out : array, like `out`
        Gradient of `out`, which `backward` may overwrite. Without ReLU, it may be
        `out` itself.
    grad_in : array, like `rows`, optional
        Output for the gradient of `rows`, or None if it is not needed.
    relu : bool
        Whether to apply ReLU. If so, `backward` may overwrite `out`.
    precision : str
        Precision of GPU matrix products; see `dsgd_bench.arrays.layers.matmul`.
    """

    def __init__(  # noqa: PLR0913 (every buffer is an argument)
        self,
        rows: Array,
        out: Array,
        part: slice,
        *,
        grad_out: Array,
        grad_in: Array | None = None,
        relu: bool = False,
        precision: str = "float32",
    ) -> None:
        self.part = part
        self._rows = rows
        self._out = out
        self._grad_out = grad_out
        self._grad_in = grad_in
        self._relu, self._precision = relu, precision

    def initialize(self, x: Array, random: np.random.Generator) -> None:
        """Draw the initial weights and zero the bias."""
        W, b = self._split(x)
        W[...] = random.normal(0.0, np.sqrt(2 / len(W)), W.shape)
        b.fill(0.0)

    def forward(self, x: Array) -> None:
        """Compute the output."""
        W, b = self._split(x)
        matmul(self._rows, W, self._out, self._precision)
        (bias_relu if self._relu else add_bias)(self._out, b)

    def backward(self, x: Array, g: Array) -> None:
        """Compute the gradients of W, b and the input from the output gradient."""
        (W, _), (dW, db) = self._split(x), self._split(g)
        if self._relu:
            bias_relu_backward(self._grad_out, self._out, db)
        else:
            bias_backward(self._grad_out, db)
        matmul(self._rows.T, self._grad_out, dW, self._precision)
        if self._grad_in is not None:
            matmul(self._grad_out, W.T, self._grad_in, self._precision)

    def _split(self, x: Array) -> tuple[Array, Array]:
        """Return views of W and b in a model or gradient vector."""
        n, m = self._rows.shape[1], self._out.shape[1]
        part = x[self.part]
        return part[: n * m].reshape(n, m), part[n * m :]
