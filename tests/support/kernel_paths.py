"""Selection of the kernel path in tests, and inputs that tell the paths apart."""

from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np

from dsgd_bench.arrays import compiled

COMPILED_PATHS = compiled.available_paths()[1:]
"""The instruction sets that can run here; empty without the C extension."""


@contextmanager
def using_path(path: str) -> Iterator[None]:
    """Select a kernel path for the block, whose kernels must leave the FPU usable."""
    previous = compiled.current_path()
    compiled.select_path(path)
    try:
        yield
        with np.errstate(invalid="ignore"):  # x87 gives NaN after MMX without emms
            assert np.longdouble(2) * np.longdouble(3) == 6, path
    finally:
        compiled.select_path(previous)


def awkward_values(rng: np.random.Generator, size: int, dtype) -> np.ndarray:
    """Return random values; a fifth are NaN, infinite, zero, subnormal or huge."""
    info = np.finfo(dtype)
    special = [np.nan, np.inf, 0, info.smallest_subnormal, info.tiny / 3, info.max]
    values = rng.standard_normal(size).astype(dtype)
    replacements = np.copysign(rng.choice(np.array(special, dtype), size), values)
    return np.where(rng.random(size) < 0.2, replacements, values)


def at_offset(values: np.ndarray, offset: int) -> np.ndarray:
    """Return a copy that starts `offset` bytes into its allocation and ends with it."""
    copy = np.zeros(offset + values.nbytes, np.uint8)[offset:].view(values.dtype)
    copy[:] = values
    return copy


def bits(values: np.ndarray) -> bytes:
    """Return the bytes of an array with all NaNs alike; IEEE 754 leaves theirs open."""
    return np.where(np.isnan(values), np.nan, values).tobytes()
