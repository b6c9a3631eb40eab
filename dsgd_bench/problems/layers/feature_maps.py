"""Padded memory layout of feature maps, and scratch memory shared by layers.

The channel is the outermost axis, so each channel is one contiguous vector. Each row
ends with `pad` zeros and each image with `pad` rows of zeros. The padding at the end of
a row also serves as the left padding of the next row. A pixel's neighbor in a given
direction is therefore at a constant offset, even at the image border, and the input of
a convolution for one kernel tap is a shifted view of the same memory.

The axis order is (channel, image, row, column) on a GPU and (channel, row, column,
image) on the host. There, one pixel row of all images is contiguous, so no arithmetic
is wasted on the padding, which is a fifth of an 8 x 8 feature map.
"""

from dataclasses import dataclass
from functools import cached_property
from math import prod
from types import ModuleType

from numpy.lib.stride_tricks import as_strided
from numpy.typing import DTypeLike

from dsgd_bench.arrays import Array, Device
from dsgd_bench.arrays import convnet as kernels
from dsgd_bench.arrays.convnet import ChannelLayout


@dataclass(frozen=True)
class MapShape:
    """Shape and zero padding of the feature maps of one image.

    Attributes
    ----------
    channels, height, width : int
        Number of feature maps, and their size in pixels.
    pad : int
        Number of zero columns between rows, and of zero rows between images. It is
        ``size // 2`` for the largest convolution that reads the maps.
    """

    channels: int
    height: int
    width: int
    pad: int = 1

    @property
    def row(self) -> int:
        """Number of elements in a row, including the padding."""
        return self.width + self.pad

    @property
    def image(self) -> int:
        """Number of elements in one channel of one image, including the padding."""
        return (self.height + self.pad) * self.row

    @property
    def pixels(self) -> int:
        """Pixels of one channel of one image."""
        return self.height * self.width


class FeatureMaps(kernels.MapBuffer):
    """Zero-initialized feature maps of `count` images.

    Attributes
    ----------
    flat : array of shape (channels, count * shape.image)
        Contiguous array of all elements, including the padding.
    rows : array of shape (height, channels, width * count)
        View of the pixel rows of all images. Host only.
    pixels : array of shape (channels, count, height, width)
        View of the pixels without the padding.
    """

    def __init__(
        self, shape: MapShape, count: int, device: Device, dtype: DTypeLike
    ) -> None:
        self.shape, self.count = shape, count
        self.length = count * shape.image
        self._images_last = device.kind == "cpu"
        # Stride between columns, in elements.
        self._column_stride = count if self._images_last else 1
        # Maximum offset by which a kernel tap reads beyond the first and last pixels.
        reach = shape.pad * (shape.row + 1) * self._column_stride
        self._margin = -(-reach // 16) * 16
        size = shape.channels * self.length
        self._buffer: Array = device.xp.zeros(size + 2 * self._margin, dtype)
        self._windows: dict[int, Array] = {}
        self.flat = self._buffer[self._margin :][:size].reshape(shape.channels, -1)
        self.layout = ChannelLayout(
            self.length, shape.image, shape.row, shape.height, shape.width
        )
        padded = self._shifted(0, 0)
        self._bottom_padding = padded[:, :, shape.height :]
        self._right_padding = padded[:, :, :, shape.width :]
        self.pixels = padded[:, :, : shape.height, : shape.width]

    @property
    def nbytes(self) -> int:
        """Size in bytes, including the padding."""
        return self._buffer.nbytes

    def _shifted(self, dy: int, dx: int) -> Array:
        """Return a view of all elements, including padding, shifted by (`dy`, `dx`).

        Values are valid at image pixels for shifts of at most `pad`. At padding
        positions they may be arbitrary.
        """
        shape = self.shape
        start = self._margin + (dy * shape.row + dx) * self._column_stride
        elements = self._buffer[start : start + shape.channels * self.length]
        height = shape.height + shape.pad
        if not self._images_last:
            return elements.reshape(shape.channels, self.count, height, shape.row)
        last = elements.reshape(shape.channels, height, shape.row, self.count)
        return last.transpose(0, 3, 1, 2)

    @cached_property
    def rows(self) -> Array:
        """View of the pixel rows, created lazily because GPUs never use it."""
        shape = self.shape
        padded = self.flat.reshape(shape.channels, shape.height + shape.pad, -1)
        return padded.transpose(1, 0, 2)[: shape.height, :, : shape.width * self.count]

    def windows(self, size: int) -> Array:
        """Return a read-only sliding-window view of the pixels in `rows`.

        Its shape is (height, size, size, channels, width * count).
        """
        if size not in self._windows:
            shape, itemsize = self.shape, self._buffer.itemsize
            column = self._column_stride * itemsize
            row = shape.row * column
            reach = size // 2 * (shape.row + 1) * self._column_stride
            self._windows[size] = as_strided(
                self._buffer[self._margin - reach :],
                (shape.height, size, size, *self.rows.shape[1:]),
                (row, row, column, self.length * itemsize, itemsize),
                writeable=False,
            )
        return self._windows[size]

    def neighbors(self, dy: int, dx: int, stride: int) -> Array:
        """Return a view of every `stride`-th pixel, shifted by (`dy`, `dx`).

        Its shape is (channels, count, height / stride, width / stride), rounded up.
        """
        height, width = self.shape.height, self.shape.width
        return self._shifted(dy, dx)[:, :, :height:stride, :width:stride]

    def zero_padding(self, channels: slice) -> None:
        """Zero the padding of the given channels."""
        self._bottom_padding[channels] = 0
        self._right_padding[channels] = 0


class ScratchArena:
    """Scratch memory that layers use in turn, sized for the largest request."""

    def __init__(self, device: Device, dtype: DTypeLike) -> None:
        self._xp: ModuleType = device.xp
        self._memory: Array = self._xp.empty(0, dtype)

    @property
    def nbytes(self) -> int:
        """Bytes reserved so far."""
        return self._memory.nbytes

    def reserve(self, *shapes: tuple[int, ...]) -> None:
        """Grow the buffer to hold all of these shapes at once; call before `take`."""
        size = sum(map(prod, shapes))
        if size > self._memory.size:
            self._memory = self._xp.empty(size, self._memory.dtype)

    def take(self, *shapes: tuple[int, ...], start: int = 0) -> list[Array]:
        """Return adjacent uninitialized arrays with the given shapes.

        Concurrent threads must pass `start` offsets that keep their arrays disjoint.
        """
        arrays = []
        for shape in shapes:
            end = start + prod(shape)
            arrays.append(self._memory[start:end].reshape(shape))
            start = end
        return arrays
