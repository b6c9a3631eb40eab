"""Pooling layers: convolution with 2 x 2 pooling, flattening and global averaging."""

from dataclasses import replace
from functools import partial
from typing import Literal, get_args

import numpy as np

from dsgd_bench.arrays import Array, on_gpu
from dsgd_bench.arrays.layers import on_maps
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.layers.convolution import Convolution
from dsgd_bench.problems.layers.maps import Maps
from dsgd_bench.problems.layers.network import Builder
from dsgd_bench.problems.layers.quartered import QuarteredConvolution
from dsgd_bench.problems.layers.team import team

Kind = Literal["max", "average"]
"""Reduction applied to each 2 x 2 window."""


def check_kind(kind: str) -> None:
    """Raise `ConfigError` for an unknown kind of pooling."""
    if kind not in get_args(Kind):
        raise ConfigError(
            f"problem setting pooling is {kind!r}; use one of: "
            f"{', '.join(get_args(Kind))}"
        )


class PooledConvolution:
    """Fused convolution, 2 x 2 pooling, bias and ReLU; see `Unit` for the methods.

    Formula: ``out = max(0, P(W * source) + b)``, where P is the maximum or mean over
    non-overlapping 2 x 2 windows. Max pooling gives the same result before the ReLU as
    after it, with a quarter of the work. Ties go to the first pixel in row-major order.
    See `Convolution` for W. The bias b is initialized to 0.

    Parameters
    ----------
    builder : Builder
        Allocates the layer's buffers.
    source : Maps
        Input, of even height and width. On a GPU it needs zero padding of at least
        ``size // 2``.
    channels : int
        Number of output channels.
    size : int
        Kernel height and width. Must be odd and at most 5.
    back : Maps, optional
        Output for the gradient of `source`, with the same shape, or None if it is not
        needed.
    kind : str
        ``"max"`` or ``"average"``.

    Attributes
    ----------
    out : Maps
        Output, of half the height and width. Its padding is undefined on the host.
        `backward` may overwrite it.
    error : Maps
        Gradient of `out`, with zero padding.
    """

    def __init__(
        self,
        builder: Builder,
        source: Maps,
        channels: int,
        *,
        size: int,
        back: Maps | None = None,
        kind: Kind = "max",
    ) -> None:
        self._average, self._room = kind == "average", builder.room
        self._on_gpu = on_gpu(source.flat)
        shape = replace(source.shape, channels=channels)
        self._weights = builder.part((channels, size**2 * source.shape.channels))
        self._bias = builder.part((channels,))
        self.part = slice(self._weights.start, self._bias.stop)
        self._convolution: Convolution | QuarteredConvolution
        if self._on_gpu:
            self._values = builder.maps(shape)
            self._convolution = Convolution(
                source,
                self._values,
                self._weights,
                builder.room,
                size=size,
                back=back,
                precision=builder.precision,
            )
        else:
            self._convolution = QuarteredConvolution(
                builder, source, channels, self._weights, size=size, back=back
            )
            self._values = self._convolution.target
            shape = replace(shape, pad=self._values.shape.pad)
        half = replace(shape, height=shape.height // 2, width=shape.width // 2)
        self.out, self.error = builder.maps(half), builder.maps(half)
        if not self._on_gpu:
            self._quarters = self._values.flat.reshape(4, *self.out.flat.shape)
            self._shares = team().deal(range(channels))
            self._room.reserve(*self._rooms())

    def _rooms(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        return self.out.flat.shape, self.out.flat.shape

    def initialize(self, x: Array, random: np.random.Generator) -> None:
        """Draw the initial weights and zero the bias."""
        w, b = x[self._weights], x[self._bias]
        w[:] = random.normal(0.0, np.sqrt(2 * b.size / w.size), w.shape)
        b.fill(0.0)

    def forward(self, x: Array) -> None:
        """Compute the output."""
        self._convolution.forward(x)
        b = x[self._bias]
        if self._on_gpu:
            on_maps().pool(self._values, self.out, b, average=self._average)
            return
        team().share(partial(self._pool, b), self._shares)

    def _pool(self, b: Array, thread: int, channels: range) -> None:  # noqa: ARG002
        some = slice(channels.start, channels.stop)
        out = self.out.flat[some]
        self._together(self._quarters[:, some], out)
        if self._average:
            out *= 0.25
        out += b[some, None]
        np.maximum(out, 0, out=out)

    def _together(self, quarters: Array, out: Array) -> None:
        """Compute the maximum or the sum of each 2 x 2 window."""
        together = np.add if self._average else np.maximum
        together(quarters[0], quarters[1], out=out)
        for quarter in quarters[2:]:
            together(out, quarter, out=out)

    def backward(self, x: Array, g: Array) -> None:
        """Compute the gradients of W, b and the input from the output gradient."""
        db = g[self._bias]
        if self._on_gpu:
            on_maps().pool_back(
                self._values, self.out, self.error, db, average=self._average
            )
            self._values.clear_edges(slice(None))
        else:
            team().share(partial(self._pool_back, db), self._shares)
        self._convolution.backward(x, g)

    def _pool_back(
        self,
        db: Array,
        thread: int,  # noqa: ARG002
        channels: range,
    ) -> None:
        some = slice(channels.start, channels.stop)
        quarters, out = self._quarters[:, some], self.out.flat[some]
        left, hit = (room[some] for room in self._room.take(*self._rooms()))
        np.greater(out, 0, out=hit)
        np.multiply(self.error.flat[some], hit, out=left)
        np.add.reduce(left, axis=1, out=db[some])
        if self._average:
            np.multiply(left, 0.25, out=quarters)
            return
        self._together(quarters, out)  # recompute the maxima without bias and ReLU
        for quarter in quarters:
            np.equal(quarter, out, out=hit)
            np.multiply(left, hit, out=quarter)
            left -= quarter


class Flattening:
    """Flattens feature maps to one CHW row per image; see `Unit` for the methods.

    Parameters
    ----------
    values, error : Maps
        Input and its gradient.
    rows, row_errors : array of shape (images, channels * height * width)
        Output and its gradient.
    """

    part = slice(0, 0)

    def __init__(
        self, values: Maps, error: Maps, rows: Array, row_errors: Array
    ) -> None:
        shape = values.shape
        images = (values.count, shape.channels, shape.height, shape.width)
        self._values, self._error = values.pixels, error.pixels
        self._rows = rows.reshape(images).transpose(1, 0, 2, 3)
        self._row_errors = row_errors.reshape(images).transpose(1, 0, 2, 3)

    def initialize(self, x: Array, random: np.random.Generator) -> None:
        """Do nothing, since the layer has no parameters."""

    def forward(self, x: Array) -> None:  # noqa: ARG002
        """Copy the pixels into the rows."""
        self._rows[...] = self._values

    def backward(self, x: Array, g: Array) -> None:  # noqa: ARG002
        """Copy the gradient of the rows back into feature maps."""
        self._error[...] = self._row_errors


class GlobalAverage:
    """Global average pooling, to one row per image; see `Unit` for the methods.

    Parameters
    ----------
    values : Maps
        Input, with zero padding.
    error : Maps
        Output for the input gradient, which is constant within each feature map. Its
        padding is not written.
    rows, row_errors : array of shape (images, channels)
        Output and its gradient. `backward` overwrites `row_errors`.
    """

    part = slice(0, 0)

    def __init__(
        self, values: Maps, error: Maps, rows: Array, row_errors: Array
    ) -> None:
        shape = values.shape
        self._maps = values
        self._values = values.flat.reshape(shape.channels, shape.image, values.count)
        self._error = error.pixels
        self._rows, self._row_errors = rows, row_errors
        self._pixels = shape.pixels

    def initialize(self, x: Array, random: np.random.Generator) -> None:
        """Do nothing, since the layer has no parameters."""

    def forward(self, x: Array) -> None:  # noqa: ARG002
        """Compute the mean of each feature map."""
        if on_gpu(self._rows):
            on_maps().map_means(self._maps, self._rows)
            return
        np.add.reduce(self._values, axis=1, out=self._rows.T)
        self._rows *= 1 / self._pixels

    def backward(self, x: Array, g: Array) -> None:  # noqa: ARG002
        """Distribute the gradient of each mean evenly over its pixels."""
        self._row_errors *= 1 / self._pixels
        self._error[...] = self._row_errors.T[:, :, None, None]
