"""Strided 2-D convolution layer.

See `dsgd_bench.problems.layers.convolution` for the formula and the weight layout. On
the host, the images are divided among the threads.
"""

from functools import partial
from math import prod

import numpy as np

from dsgd_bench.arrays import Array, on_gpu
from dsgd_bench.arrays.layers import matmul, on_maps
from dsgd_bench.arrays.maps import Taps
from dsgd_bench.problems.layers.maps import Maps, Room
from dsgd_bench.problems.layers.team import team


class StridedConvolution:
    """A convolution at every `stride`-th pixel; see `Unit` for the methods.

    The arguments are as for `Convolution`, except that the height and width of `target`
    are divided by `stride` (rounded up) and the gradient is always accumulated into
    `back`. On a GPU, it computes in the model's dtype, never in reduced precision.
    """

    def __init__(  # noqa: PLR0913 (every buffer is an argument)
        self,
        source: Maps,
        target: Maps,
        part: slice,
        room: Room,
        *,
        stride: int,
        size: int = 3,
        back: Maps | None = None,
    ) -> None:
        self.part = part
        self._source, self._target, self._room = source, target, room
        self._back = back
        self._size, self._stride = size, stride
        reach = range(-(size // 2), size // 2 + 1)
        self._taps = [(dy, dx) for dy in reach for dx in reach]
        self._c_in, self._c_out = source.shape.channels, target.shape.channels
        self._how, self._on_gpu = Taps(size, stride), on_gpu(source.flat)
        if not self._on_gpu:
            self._shares = team().deal(range(target.count))
            room.reserve(*self._shapes(range(target.count)))
            weights = self._c_out, len(self._taps) * self._c_in
            self._sums = np.empty((len(self._shares), *weights), target.flat.dtype)

    def _shapes(self, images: range) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Return the shapes of the im2col columns and of the unpadded output."""
        _, _, height, width = self._target.pixels.shape
        some = height, width, len(images)
        return (len(self._taps), self._c_in, *some), (self._c_out, *some)

    def initialize(self, x: Array, random: np.random.Generator) -> None:
        """Draw the initial weights."""
        w = x[self.part]
        w[:] = random.normal(0.0, np.sqrt(2 * self._c_out / w.size), w.shape)

    def forward(self, x: Array) -> None:
        """Compute the output."""
        if self._on_gpu:
            weights = x[self.part].reshape(self._c_out, -1, self._c_in)
            on_maps().convolve(weights, self._source, self._target, self._how, False)
            return
        W = x[self.part].reshape(self._c_out, -1)
        team().share(partial(self._forward, W), self._shares)

    def _forward(self, W: Array, thread: int, images: range) -> None:  # noqa: ARG002
        columns, values = self._columns(images)
        matmul(W, _matrix(columns, W.shape[1]), _matrix(values, len(W)))
        _some(self._target.pixels, images)[...] = values

    def backward(self, x: Array, g: Array) -> None:
        """Compute the weight gradient and accumulate the input gradient."""
        if self._on_gpu:
            self._backward_on_gpu(x, g)
            return
        W = x[self.part].reshape(self._c_out, -1)
        team().share(partial(self._backward, W), self._shares)
        np.add.reduce(self._sums, axis=0, out=g[self.part].reshape(W.shape))

    def _backward(self, W: Array, thread: int, images: range) -> None:
        columns, values = self._columns(images)
        values[...] = _some(self._target.pixels, images)
        flat, errors = _matrix(columns, W.shape[1]), _matrix(values, len(W))
        matmul(errors, flat.T, self._sums[thread])
        if self._back is None:
            return
        matmul(W.T, errors, flat)
        for (dy, dx), part in zip(self._taps, columns, strict=True):
            back = _some(self._back.neighbors(dy, dx, self._stride), images)
            back += part

    def _backward_on_gpu(self, x: Array, g: Array) -> None:
        shape = self._c_out, -1, self._c_in
        W, dW = x[self.part].reshape(shape), g[self.part].reshape(shape)
        on_maps().weigh(self._source, self._target, self._how, dW)
        if self._back is not None:
            on_maps().convolve_back(W, self._target, self._back, self._how, True)

    def _columns(self, images: range) -> list[Array]:
        """Return the im2col columns of `images` and a buffer for their output."""
        before, after = self._shapes(range(images.start)), self._shapes(images)
        columns, values = self._room.take(*after, start=sum(map(prod, before)))
        for (dy, dx), part in zip(self._taps, columns, strict=True):
            part[...] = _some(self._source.neighbors(dy, dx, self._stride), images)
        return [columns, values]


def _some(pixels: Array, images: range) -> Array:
    """Return a view of `images` with the image axis last, as it is in memory."""
    return pixels[:, images.start : images.stop].transpose(0, 2, 3, 1)


def _matrix(x: Array, rows: int) -> Array:
    return x.reshape(rows, -1)
