"""Codec kernels: one interface over NumPy, the compiled host kernels and CUDA."""

from typing import Protocol

import numpy as np

from dsgd_bench.arrays import host_codecs
from dsgd_bench.arrays.compiled import host_kernels
from dsgd_bench.arrays.dispatch import gpu_kernels
from dsgd_bench.arrays.host_codecs import Bytes
from dsgd_bench.arrays.vectors import Array, blocks, on_gpu


class CodecKernels(Protocol):
    """The kernels of the wire formats, which are the same in all implementations.

    For each format, ``write`` encodes `x`, ``read`` overwrites all of `out` with the
    decoded vector d, and ``add`` computes ``out <- out + weight d`` in the same pass.
    """

    def write_half(self, x: Array, encoded: Bytes) -> None:
        """Round to fp16 in one step, with ties to even; a NaN loses its payload."""

    def read_half(self, encoded: Bytes, out: Array) -> None:
        """Decode fp16."""

    def add_half(self, encoded: Bytes, weight: float, out: Array) -> None:
        """Decode fp16 and accumulate."""

    def write_bfloat16(self, x: Array, encoded: Bytes) -> None:
        """Round to float32, then to bfloat16 with ties away from 0; NaN stays NaN."""

    def read_bfloat16(self, encoded: Bytes, out: Array) -> None:
        """Decode bfloat16."""

    def add_bfloat16(self, encoded: Bytes, weight: float, out: Array) -> None:
        """Decode bfloat16 and accumulate."""

    def write_signs(self, x: Array, encoded: Bytes) -> None:
        """Write the mean magnitude as float32, then the bits ``x > 0``, MSB first."""

    def read_signs(self, encoded: Bytes, out: Array) -> None:
        """Set each element to plus or minus the mean magnitude."""

    def add_signs(self, encoded: Bytes, weight: float, out: Array) -> None:
        """Decode the signs and accumulate."""

    def write_int4(self, x: Array, encoded: Bytes) -> None:
        """Write groups of 128 elements: a float32 scale, then 4 bits per element.

        The scale is the group's largest magnitude / 7, or NaN if that is not finite.
        An element's code is 8 + x / scale, rounded half up. The low halves of the bytes
        hold the first half of the group, and the high halves the rest.
        """

    def read_int4(self, encoded: Bytes, out: Array) -> None:
        """Set each element to (code - 8) times the scale of its group."""

    def add_int4(self, encoded: Bytes, weight: float, out: Array) -> None:
        """Decode 4-bit integers and accumulate."""

    def write_largest(
        self, x: Array, encoded: Bytes, count: int, workspace: Bytes
    ) -> None:
        """Write the top `count` elements: ascending int32 indices, then float32 values.

        Magnitudes are compared as bit patterns, so NaN sorts above infinity. Ties go to
        the lowest indices. `workspace` comes from `allocate_selection_workspace`.
        """

    def read_largest(self, encoded: Bytes, out: Array, count: int) -> None:
        """Scatter the values to their indices, and zero all other elements."""

    def add_largest(
        self, encoded: Bytes, weight: float, out: Array, count: int
    ) -> None:
        """Accumulate the values at their indices, without touching other elements."""


def codec_kernels(x: Array) -> CodecKernels:
    """Return the codec kernels for the device of `x`."""
    if on_gpu(x):
        return gpu_kernels()
    return host_codecs


def allocate_selection_workspace(like: Array, count: int) -> Bytes:
    """Allocate the memory in which top-k selects `count` elements of `like`.

    NumPy partitions a copy of the vector there. The compiled kernel stores only its
    candidates, with 4-byte indices, so most pages never become resident. A GPU needs
    no workspace.
    """
    nbytes = max(like.nbytes, count * (4 + like.itemsize))
    return np.empty_like(like, np.uint8, shape=(0,) if on_gpu(like) else nbytes)


# The strided format needs no CUDA kernels: the NumPy code also runs on CuPy arrays.


def write_strided(x: Array, encoded: Bytes, offset: int, stride: int) -> None:
    """Write ``x[offset::stride]`` as float32, padded with a zero if it is short."""
    if not on_gpu(x) and host_kernels.write_strided(x, encoded, offset, stride):
        return
    selected, values = x[offset::stride], encoded.view(np.float32)
    values[: selected.size] = selected
    values[selected.size :] = 0.0


def read_strided(encoded: Bytes, out: Array, offset: int, stride: int) -> None:
    """Decode the output of `write_strided`, and zero all other elements."""
    if not on_gpu(out) and host_kernels.read_strided(encoded, out, offset, stride):
        return
    out.fill(0.0)
    selected = out[offset::stride]
    selected[:] = encoded.view(np.float32)[: selected.size]


def add_strided(
    encoded: Bytes, weight: float, out: Array, offset: int, stride: int
) -> None:
    """Add `weight` times the output of `write_strided` to ``out[offset::stride]``."""
    if not on_gpu(out) and host_kernels.add_strided(
        encoded, weight, out, offset, stride
    ):
        return
    selected, values = out[offset::stride], encoded.view(np.float32)
    for part in blocks(selected):
        target = selected[part]
        weighted = np.empty_like(target)
        weighted[:] = values[part]
        weighted *= weight
        target += weighted
