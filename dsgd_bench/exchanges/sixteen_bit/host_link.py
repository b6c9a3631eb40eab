"""Conversion between a vector on any device and its 16-bit form in host memory."""

import numpy as np

from dsgd_bench.arrays import Array, copy, on_gpu
from dsgd_bench.arrays.host_codecs import Bytes
from dsgd_bench.arrays.sixteen_bit import byte_range, encoded_like, pieces
from dsgd_bench.exchanges.sixteen_bit.fabric import SixteenBitFabric
from dsgd_bench.fabric.base import VectorWindow


class HostLink:
    """Converts vectors like `like` on their device, so only 16 bits cross a bus."""

    def __init__(self, fabric: SixteenBitFabric, like: Array) -> None:
        self._fabric, self._format, self._like = fabric, fabric.format, like
        self._bus, parts = fabric.window_bus(like), pieces(like)
        self._is_on_host = not (self._bus or on_gpu(like))
        buffer = encoded_like(like[parts[0]])
        self._pieces = [
            (part, buffer[: 2 * (part.stop - part.start)]) for part in parts
        ]

    def create_window(self) -> VectorWindow:
        """Create a window in host memory for one encoded vector; collective."""
        like = self._like if self._bus else np.empty(0)  # a staged window is pinned
        empty = np.empty_like(like, np.uint16, shape=(0,))
        return self._fabric.vectors(self._like.size, empty)

    def encode(self, x: Array, out: Bytes) -> None:
        """Write Q(x), the rounded `x`, to `out`."""
        self._fabric.check_range(x)
        if self._is_on_host:
            self._format.encode(x, out)
            return
        for part, buffer in self._pieces:
            self._format.encode(x[part], buffer)
            if self._bus:
                self._bus.downloading(buffer, out[byte_range(part)])()
            else:
                copy(buffer, out[byte_range(part)])

    def extract(self, x: Array, out: Bytes) -> None:
        """Write Q(x) to `out`, and compute ``x <- x - Q(x)``."""
        if self._is_on_host:
            self._fabric.check_range(x)
            self._format.extract(x, out)
        else:
            self.encode(x, out)
            self._keep_error(x)

    def _keep_error(self, x: Array) -> None:
        for part, buffer in self._pieces:
            self._format.extract(x[part], buffer)

    def replace_rounded(self, x: Array, encoded: Bytes) -> None:
        """Compute ``x <- x - Q(x) + p``, where p is the decoded vector."""
        if self._is_on_host:
            self._format.replace_rounded(x, encoded)
            return
        self._keep_error(x)
        for part, buffer in self._pieces:
            if self._bus:
                self._bus.uploading(encoded[byte_range(part)], buffer)()
            else:
                copy(encoded[byte_range(part)], buffer)
            self._format.add(buffer, 1.0, x[part])


def add_from_host(values: Array, x: Array) -> None:
    """Add the host vector `values` to `x` in full precision."""
    for part in pieces(x):
        target, buffer = x[part], x[part].copy()
        copy(values[part], buffer)
        target += buffer
