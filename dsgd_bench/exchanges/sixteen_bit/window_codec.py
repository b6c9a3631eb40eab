"""Conversion between a vector and its 16-bit form in a window, over a bus if needed."""

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.host_codecs import Bytes
from dsgd_bench.arrays.sixteen_bit import byte_range, encoded_like, pieces
from dsgd_bench.exchanges.sixteen_bit.fabric import SixteenBitFabric
from dsgd_bench.fabric.base import VectorWindow


class WindowCodec:
    """Converts vectors like `like` on their device, so only 16 bits cross a bus."""

    def __init__(self, fabric: SixteenBitFabric, like: Array) -> None:
        self._fabric, self._format, self._like = fabric, fabric.format, like
        self._bus = fabric.window_bus(like)
        self._pieces: list[tuple[slice, Bytes]] = []
        if self._bus:
            parts = pieces(like)
            buffer = encoded_like(like[parts[0]])
            self._pieces = [(x, buffer[: 2 * (x.stop - x.start)]) for x in parts]

    def create_window(self) -> VectorWindow:
        """Create a window for one encoded vector; collective."""
        empty = np.empty_like(self._like, np.uint16, shape=(0,))
        return self._fabric.vectors(self._like.size, empty)

    def encode(self, x: Array, out: Bytes) -> None:
        """Write Q(x), the rounded `x`, to `out`."""
        self._fabric.check_range(x)
        if self._bus is None:
            self._format.encode(x, out)
            return
        for part, buffer in self._pieces:
            self._format.encode(x[part], buffer)
            self._bus.downloading(buffer, out[byte_range(part)])()

    def extract(self, x: Array, out: Bytes) -> None:
        """Write Q(x) to `out`, and compute ``x <- x - Q(x)``."""
        self._fabric.check_range(x)
        if self._bus is None:
            self._format.extract(x, out)
            return
        for part, buffer in self._pieces:
            self._format.extract(x[part], buffer)
            self._bus.downloading(buffer, out[byte_range(part)])()

    def replace_rounded(self, x: Array, encoded: Bytes) -> None:
        """Compute ``x <- x - Q(x) + p``, where p is the decoded vector."""
        if self._bus is None:
            self._format.replace_rounded(x, encoded)
            return
        for part, buffer in self._pieces:
            self._bus.uploading(encoded[byte_range(part)], buffer)()
            self._format.replace_rounded(x[part], buffer)
