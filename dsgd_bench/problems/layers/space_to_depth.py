"""Space-to-depth convolution for the host, used before 2 x 2 pooling.

Splitting feature maps by the parity of row and column gives four *quarters* of half
the height and width, which are stored as separate channels. On quarters, a 5 x 5
convolution becomes a 3 x 3 convolution with four times as many input and output
channels, in which 25 of every 36 weights are nonzero. Output pixel (2 Y + y, 2 X + x)
reads input pixel (2 Y + y + dy, 2 X + x + dx), which is in quarter
(y + dy, x + dx) mod 2, at offset floor((y + dy, x + dx) / 2) from (Y, X).

This takes 1.44 times the arithmetic, but im2col copies a third as much data, the matrix
products have four times as many rows, and pooling compares contiguous vectors. Without
it, the LeNet gradient takes 1.8 times as long.
"""

from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.problems.layers.convolution import Convolution
from dsgd_bench.problems.layers.feature_maps import FeatureMaps
from dsgd_bench.problems.layers.network import NetworkBuilder

QUARTERS = ((0, 0), (0, 1), (1, 0), (1, 1))
"""Row and column of each quarter within a 2 x 2 window, in channel order."""

MAX_KERNEL_SIZE = 5
"""Largest kernel size that maps to a 3 x 3 convolution on quarters."""


class SpaceToDepth:
    """Space-to-depth copy of feature maps, split into four quarters.

    Parameters
    ----------
    original : FeatureMaps
        Original feature maps, of even height and width.

    Attributes
    ----------
    maps : FeatureMaps
        The four quarters, concatenated along the channel axis.
    """

    def __init__(self, builder: NetworkBuilder, original: FeatureMaps) -> None:
        shape, n = original.shape, original.shape.channels
        height, width = shape.height // 2, shape.width // 2
        self.maps = builder.maps(
            replace(shape, channels=4 * n, height=height, width=width, pad=1)
        )
        self._pairs = [
            (original.pixels[:, :, y::2, x::2], self.maps.pixels[k * n : (k + 1) * n])
            for k, (y, x) in enumerate(QUARTERS)
        ]

    def fill(self) -> None:
        """Copy the pixels from the original maps into the quarters."""
        for pixels, quarter in self._pairs:
            quarter[...] = pixels

    def write_back(self) -> None:
        """Copy the pixels from the quarters into the original maps."""
        for pixels, quarter in self._pairs:
            pixels[...] = quarter


class SpaceToDepthConvolution:
    """A convolution that leaves its output in quarters, on the host.

    Parameters
    ----------
    source : FeatureMaps
        Input, of even height and width.
    part : slice
        Slice of the model that holds the weights; see `Convolution`.
    size : int
        Kernel height and width. Must be odd and at most `MAX_KERNEL_SIZE`.
    grad_in : FeatureMaps, optional
        Output for the gradient of `source`, with the same shape, or None if it is not
        needed.

    Attributes
    ----------
    target : FeatureMaps
        Output quarters, with undefined padding. For `backward`, it must hold their
        gradient, with zero padding.
    """

    def __init__(
        self,
        builder: NetworkBuilder,
        source: FeatureMaps,
        channels: int,
        part: slice,
        *,
        size: int,
        grad_in: FeatureMaps | None = None,
    ) -> None:
        self._part = part
        self._source = SpaceToDepth(builder, source)
        self._grad_in = SpaceToDepth(builder, grad_in) if grad_in else None
        shape = replace(self._source.maps.shape, channels=4 * channels)
        self.target = builder.maps(shape)
        self._weight_indices = expanded_weight_indices(
            channels, source.shape.channels, size
        )
        like = source.flat
        self._W: Array = np.zeros_like(like, shape=4 * channels * 9 * len(like) * 4)
        self._dW: Array = np.empty_like(self._W)
        self._quarter_grads: Array = np.empty_like(
            like, shape=self._weight_indices.shape
        )
        self._convolution = Convolution(
            self._source.maps,
            self.target,
            slice(0, self._W.size),
            builder.scratch,
            grad_in=self._grad_in.maps if self._grad_in else None,
        )

    def forward(self, x: Array) -> None:
        """Compute the output with the weights in the model `x`."""
        self._source.fill()
        self._W[self._weight_indices] = x[self._part]
        self._convolution.forward(self._W)

    def backward(self, x: Array, g: Array) -> None:  # noqa: ARG002 (`forward` saved W)
        """Compute the weight and input gradients from the output gradient."""
        self._convolution.backward(self._W, self._dW)
        # Any mode but "raise" lets take write to its destination without a copy.
        self._dW.take(self._weight_indices, out=self._quarter_grads, mode="clip")
        np.add.reduce(self._quarter_grads, axis=0, out=g[self._part])
        if self._grad_in:
            self._grad_in.write_back()


def expanded_weight_indices(channels: int, inputs: int, size: int) -> NDArray[np.intp]:
    """Return the indices of each weight in the expanded 3 x 3 kernel on quarters.

    Parameters
    ----------
    channels, inputs : int
        Numbers of output and input channels of the original convolution.
    size : int
        Height and width of the original kernel.

    Returns
    -------
    array of shape (4, channels * size**2 * inputs)
        One row for each output quarter.
    """
    shape = 4, channels, 3, 3, 2, 2, inputs
    indices = np.arange(np.prod(shape)).reshape(shape)
    # Merge the 3 x 3 offsets and the 2 x 2 quarters into a 6 x 6 grid of pixels.
    indices = indices.transpose(0, 1, 2, 4, 3, 5, 6).reshape(4, channels, 6, 6, inputs)
    first = (MAX_KERNEL_SIZE - size) // 2
    rows = [
        indices[k, :, first + y : first + y + size, first + x : first + x + size]
        for k, (y, x) in enumerate(QUARTERS)
    ]
    return np.stack(rows).reshape(4, -1)
