"""Run-length encoding of arrays, which keeps ballast out of checkpoints.

An algorithm may stack, shard or extend its vectors, so the positions of the ballast
are not known. But equal elements stay equal, and form one run between every two trained
parameters. Elements are compared by their bits, so the encoding is lossless.
"""

from collections.abc import Iterator
from math import prod
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

MIN_BYTES = 2**14
"""Size below which an array's encoding would not pay for its additional dataset."""

BLOCK_ELEMENTS = 2**20
"""Elements that are compared at once, so that no temporary has the model's size."""


class Runs(NamedTuple):
    """An array of `shape` that repeats each of the `values` `lengths` times."""

    values: NDArray[Any]
    lengths: NDArray[Any]
    shape: tuple[int, ...]

    def decode(self) -> NDArray[Any]:
        """Return the array.

        Raises
        ------
        ValueError
            If the runs do not match the shape.
        """
        if self.lengths.dtype.kind != "u" or self.lengths.sum() != prod(self.shape):
            raise ValueError(f"its runs do not fill an array of shape {self.shape}")
        return np.repeat(self.values, self.lengths.astype(np.intp)).reshape(self.shape)


def encode(array: NDArray[Any]) -> Runs | None:
    """Return the runs of an array, or None if they would not save any space."""
    if array.nbytes < MIN_BYTES or array.dtype.kind not in "fiub" or array.itemsize > 8:
        return None
    flat = array.reshape(-1)
    count = 1 + sum(int(np.count_nonzero(new)) for _, new in _find_changes(flat))
    if estimate_bytes(count, flat.size, flat.itemsize) >= array.nbytes:
        return None
    later_starts = [
        offset + np.flatnonzero(changes) for offset, changes in _find_changes(flat)
    ]
    starts = np.concatenate([[0], *later_starts])
    lengths = np.diff(starts, append=flat.size).astype(np.min_scalar_type(flat.size))
    return Runs(flat[starts], lengths, array.shape)


def estimate_bytes(runs: int, length: int, itemsize: int) -> int:
    """Return the stored size of an array of `length` elements with that many runs."""
    run_bytes = itemsize + np.min_scalar_type(length).itemsize
    return min(runs * run_bytes, length * itemsize)


def _find_changes(flat: NDArray[Any]) -> Iterator[tuple[int, NDArray[np.bool_]]]:
    """Yield each block's offset, and whether its elements begin a new run."""
    bits = flat.view(f"u{flat.itemsize}")
    for offset in range(1, bits.size, BLOCK_ELEMENTS):
        block = bits[offset - 1 : offset + BLOCK_ELEMENTS]
        yield offset, block[1:] != block[:-1]
