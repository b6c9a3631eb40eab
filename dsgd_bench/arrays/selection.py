"""Access from the host to a fixed selection of a vector's elements, on any device."""

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays.dispatch import copy, copy_from_host, gpu_kernels
from dsgd_bench.arrays.layers import gather
from dsgd_bench.arrays.vectors import Array, on_gpu


def scatter(values: Array, indices: NDArray[np.int64], out: Array) -> None:
    """Compute ``out[indices] <- values``, for distinct indices on the same device."""
    if on_gpu(out):
        gpu_kernels().scatter(values, indices, out)
    else:
        out[indices] = values


class ElementSelection:
    """The elements at fixed positions of vectors like `like`.

    Parameters
    ----------
    positions : array of shape (count,)
        Ascending indices, on the host.
    like : array of shape (dim,)
        A vector, which determines the device and the dtype.
    """

    def __init__(self, positions: NDArray[np.int64], like: Array) -> None:
        self._positions = self._indices = positions
        self._parts: dict[tuple[int, int], tuple[Array, NDArray[np.int64]]] = {}
        self._on_gpu = on_gpu(like)
        self._read = self._staged = np.empty(positions.size, like.dtype)
        if self._on_gpu:
            self._indices = np.empty_like(like, np.int64, shape=positions.size)
            self._staged = np.empty_like(like, shape=positions.size)
            copy(positions, self._indices)

    def read(self, x: Array) -> Array:
        """Return the selected elements of `x`, in a host buffer that is reused."""
        gather(x, self._indices, self._staged)
        if self._on_gpu:
            copy(self._staged, self._read)
        return self._read

    def stage(self, values: Array) -> None:
        """Set the host `values` that `write` stores; valid until the next `read`."""
        copy_from_host(values, self._staged)

    def write(self, out: Array, part: slice | None = None) -> None:
        """Store the staged values in `out`, or only those that fall into a `part`."""
        if part is None:
            scatter(self._staged, self._indices, out)
            return
        bounds = part.start, part.stop
        if bounds not in self._parts:  # every gradient has the same few parts
            chosen = slice(*self._positions.searchsorted(bounds).tolist())
            self._parts[bounds] = self._staged[chosen], self._indices[chosen]
        scatter(*self._parts[bounds], out)
