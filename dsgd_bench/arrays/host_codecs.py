"""Codec kernels for host vectors: compiled if possible, and otherwise in NumPy.

`dsgd_bench.arrays.codecs.CodecKernels` documents the functions. NumPy's temporaries are
at most one block long.
"""

from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays.compiled import host_kernels
from dsgd_bench.arrays.vectors import Array, blocks

Bytes = NDArray[np.uint8]

SCALE_BYTES = 4
"""Bytes of the float32 scale that precedes the sign bits, or a group of 4-bit codes."""

SUM_LANES = 64
SUM_TILE = 64 * SUM_LANES
"""The sign scale is summed in `SUM_LANES` interleaved lanes: in the vector's precision
within a tile of `SUM_TILE` elements, and in float64 across tiles. The compiled kernels
use the same order, so that all hosts compute the same bits."""

INT4_GROUP = 128
"""Number of 4-bit elements that share a scale."""

BYTE_BITS = np.unpackbits(np.arange(256, dtype=np.uint8)).reshape(256, 8)
"""The eight bits of every byte."""


def _add_scaled(decoded: Array, weight: float, out: Array) -> None:
    """Compute ``out <- out + weight decoded``, overwriting `decoded`."""
    decoded *= weight
    out += decoded


def _has_nan(x: Array) -> bool:
    return bool(np.isnan(x.max(initial=0)))


def write_half(x: Array, encoded: Bytes) -> None:
    """Encode each element in IEEE half precision."""
    if host_kernels.write_half(x, encoded):
        return
    _write_half(x, encoded)


@np.errstate(over="ignore", invalid="ignore")
def _write_half(x: Array, encoded: Bytes) -> None:
    halves = encoded.view(np.float16)
    for part in blocks(x):
        np.copyto(halves[part], x[part], casting="same_kind")
        if _has_nan(x[part]):
            bits, nan = halves[part].view(np.uint16), np.isnan(x[part])
            bits[nan] = bits[nan] & 0x8000 | 0x7E00


def read_half(encoded: Bytes, out: Array) -> None:
    """Decode the output of `write_half`."""
    if host_kernels.read_half(encoded, out):
        return
    out[:] = encoded.view(np.float16)


def add_half(encoded: Bytes, weight: float, out: Array) -> None:
    """Add `weight` times the decoded vector to `out`."""
    if host_kernels.add_half(encoded, weight, out):
        return
    halves = encoded.view(np.float16)
    for part in blocks(out):
        _add_scaled(halves[part].astype(out.dtype), weight, out[part])


def write_bfloat16(x: Array, encoded: Bytes) -> None:
    """Encode each element as bfloat16, with bit operations: NumPy lacks the type."""
    if host_kernels.write_bfloat16(x, encoded):
        return
    _write_bfloat16(x, encoded)


@np.errstate(over="ignore", invalid="ignore")
def _write_bfloat16(x: Array, encoded: Bytes) -> None:
    upper = encoded.view(np.uint16)
    for part in blocks(x):
        singles = x[part].astype(np.float32, copy=False)
        bits = singles.view(np.uint32)
        rounded = bits + 0x8000
        if _has_nan(singles):  # rounding would turn some payloads into 0 or infinity
            np.copyto(rounded, bits | 0x400000, where=np.isnan(singles))
        rounded >>= 16
        np.copyto(upper[part], rounded, casting="same_kind")


def _expand_bfloat16(upper: NDArray[np.uint16]) -> Array:
    bits = upper.astype(np.uint32)
    bits <<= 16
    return bits.view(np.float32)


def read_bfloat16(encoded: Bytes, out: Array) -> None:
    """Decode the output of `write_bfloat16`."""
    if host_kernels.read_bfloat16(encoded, out):
        return
    upper = encoded.view(np.uint16)
    for part in blocks(out):
        out[part] = _expand_bfloat16(upper[part])


def add_bfloat16(encoded: Bytes, weight: float, out: Array) -> None:
    """Add `weight` times the decoded vector to `out`."""
    if host_kernels.add_bfloat16(encoded, weight, out):
        return
    upper = encoded.view(np.uint16)
    for part in blocks(out):
        decoded = _expand_bfloat16(upper[part]).astype(out.dtype, copy=False)
        _add_scaled(decoded, weight, out[part])


def _tile_sums(x: Array) -> Iterator[Array]:
    """Yield the sums of the magnitudes in each tile, by lane."""
    magnitudes = np.zeros(x.size + -x.size % SUM_LANES, x.dtype)
    np.abs(x, out=magnitudes[: x.size])
    for start in range(0, x.size, SUM_TILE):
        yield magnitudes[start : start + SUM_TILE].reshape(-1, SUM_LANES).sum(axis=0)


def write_signs(x: Array, encoded: Bytes) -> None:
    """Encode the mean absolute value and the sign of each element."""
    if host_kernels.write_signs(x, encoded):
        return
    _write_signs(x, encoded)


@np.errstate(over="ignore", invalid="ignore")
def _write_signs(x: Array, encoded: Bytes) -> None:
    lanes = np.zeros(SUM_LANES)
    for part in blocks(x):  # all but the last block are whole tiles
        for sums in _tile_sums(x[part]):
            lanes += sums
        bits = np.packbits(x[part] > 0)
        start = SCALE_BYTES + part.start // 8
        encoded[start : start + bits.size] = bits
    scale = lanes.cumsum()[-1] / max(x.size, 1)
    encoded[:SCALE_BYTES].view(np.float32)[0] = np.nan if np.isnan(scale) else scale


def _sign_table(encoded: Bytes, dtype: np.dtype[Any]) -> Array:
    """Return the eight decoded elements for every byte.

    A table is three times as fast as unpacking the bits and multiplying.
    """
    scale = float(encoded[:SCALE_BYTES].view(np.float32)[0])
    table: Array = np.empty(BYTE_BITS.shape, dtype)
    np.multiply(BYTE_BITS, 2 * scale, out=table)
    table -= scale
    return table


def read_signs(encoded: Bytes, out: Array) -> None:
    """Decode the output of `write_signs`."""
    if host_kernels.read_signs(encoded, out):
        return
    table, signs = _sign_table(encoded, out.dtype), encoded[SCALE_BYTES:]
    for part in blocks(out):
        start, end = part.start // 8, part.stop // 8
        rows = out[8 * start : 8 * end].reshape(-1, 8)
        # without mode="clip", NumPy first writes to a temporary copy of `rows`
        np.take(table, signs[start:end], axis=0, out=rows, mode="clip")
    tail = out.size % 8
    if tail:
        out[-tail:] = table[signs[-1], :tail]


def add_signs(encoded: Bytes, weight: float, out: Array) -> None:
    """Add `weight` times the decoded vector to `out`."""
    if host_kernels.add_signs(encoded, weight, out):
        return
    table, signs = _sign_table(encoded, out.dtype), encoded[SCALE_BYTES:]
    table *= weight
    for part in blocks(out):
        rows = table.take(signs[part.start // 8 : -(-part.stop // 8)], axis=0)
        out[part] += rows.ravel()[: part.stop - part.start]


def int4_bytes(size: int) -> int:
    """Return the encoded size of `size` elements in the 4-bit format."""
    return SCALE_BYTES * -(-size // INT4_GROUP) + -(-size // 2)


def _int4_groups(x: Array, encoded: Bytes) -> Iterator[tuple[Array, Bytes]]:
    """Yield views of up to a block of elements and their bytes, one group per row."""
    for part in blocks(x):
        whole = part.stop - part.stop % INT4_GROUP
        for start, stop in ((part.start, whole), (whole, part.stop)):
            if start < stop:
                rows = -(-(stop - start) // INT4_GROUP)
                group_bytes = encoded[int4_bytes(start) : int4_bytes(stop)]
                yield x[start:stop].reshape(rows, -1), group_bytes.reshape(rows, -1)


def write_int4(x: Array, encoded: Bytes) -> None:
    """Encode each element as a 4-bit multiple of its group's scale."""
    if host_kernels.write_int4(x, encoded):
        return
    _write_int4(x, encoded)


@np.errstate(all="ignore")
def _write_int4(x: Array, encoded: Bytes) -> None:
    for values, rows in _int4_groups(x, encoded):
        scales = (np.abs(values).max(axis=1, keepdims=True) / 7).astype(np.float32)
        scales[~np.isfinite(scales)] = np.nan
        rows[:, :SCALE_BYTES] = scales.view(np.uint8)
        levels = values / scales
        levels[~(scales[:, 0] > 0)] = 0.0
        np.clip(levels, -7, 7, out=levels)
        levels += 8.5
        half = rows.shape[1] - SCALE_BYTES
        codes = np.full((len(rows), 2 * half), 8, np.uint8)
        codes[:, : values.shape[1]] = levels
        rows[:, SCALE_BYTES:] = codes[:, :half] | codes[:, half:] << 4


def _expand_int4(rows: Bytes, like: Array) -> Array:
    packed = rows[:, SCALE_BYTES:]
    codes = np.concatenate([packed & 15, packed >> 4], axis=1)
    values: Array = codes[:, : like.shape[1]].astype(like.dtype)
    values -= 8
    values *= rows[:, :SCALE_BYTES].copy().view(np.float32)
    return values


def read_int4(encoded: Bytes, out: Array) -> None:
    """Decode the output of `write_int4`."""
    if host_kernels.read_int4(encoded, out):
        return
    for values, rows in _int4_groups(out, encoded):
        values[:] = _expand_int4(rows, values)


def add_int4(encoded: Bytes, weight: float, out: Array) -> None:
    """Add `weight` times the decoded vector to `out`."""
    if host_kernels.add_int4(encoded, weight, out):
        return
    for values, rows in _int4_groups(out, encoded):
        _add_scaled(_expand_int4(rows, values), weight, values)


def _split_pairs(encoded: Bytes) -> tuple[NDArray[np.int32], Array]:
    half = encoded.size // 2
    return encoded[:half].view(np.int32), encoded[half:].view(np.float32)


def _find_threshold(
    bits: NDArray[np.unsignedinteger[Any]], count: int, workspace: Bytes
) -> tuple[int, int]:
    """Return the smallest magnitude that is sent, and how many ties are sent.

    The keys are inverted so that zeros sort last. NumPy's vectorized selection is ten
    times slower if most keys equal the smallest one, and a mean of sparse vectors
    consists mostly of zeros.
    """
    keys = workspace[: bits.nbytes].view(bits.dtype)
    for part in blocks(bits):
        np.bitwise_and(bits[part], _magnitude_mask(bits), out=keys[part])
        np.invert(keys[part], out=keys[part])
    keys.partition(count - 1)
    last = keys[count - 1]
    return int(~last), int(np.count_nonzero(keys[:count] == last))


def _magnitude_mask(x: NDArray[Any]) -> int:
    return (1 << 8 * x.itemsize - 1) - 1


def write_largest(x: Array, encoded: Bytes, count: int, workspace: Bytes) -> None:
    """Encode all elements above the k-th largest magnitude, and the first ties."""
    if host_kernels.write_largest(x, encoded, count, workspace):
        return
    _write_largest(x, encoded, count, workspace)


@np.errstate(over="ignore", invalid="ignore")
def _write_largest(x: Array, encoded: Bytes, count: int, workspace: Bytes) -> None:
    if not count:
        return
    bits = x.view(f"u{x.itemsize}")
    threshold, ties_left = _find_threshold(bits, count, workspace)
    indices, values = _split_pairs(encoded)
    written = 0
    for part in blocks(x):
        magnitudes = bits[part] & _magnitude_mask(x)
        large = np.flatnonzero(
            magnitudes >= threshold if ties_left else magnitudes > threshold
        )
        ties = np.flatnonzero(magnitudes[large] == threshold)
        if ties.size > ties_left:
            large = np.delete(large, ties[ties_left:])
        ties_left = max(ties_left - ties.size, 0)
        end = written + large.size
        indices[written:end] = large + part.start
        values[written:end] = x[part][large]
        written = end


def read_largest(encoded: Bytes, out: Array, count: int) -> None:
    """Decode the output of `write_largest`, and zero all other elements."""
    if host_kernels.read_largest(encoded, out, count):
        return
    indices, values = _split_pairs(encoded)
    out.fill(0.0)
    out[indices] = values


def add_largest(encoded: Bytes, weight: float, out: Array, count: int) -> None:
    """Add `weight` times the encoded elements to their positions in `out`."""
    if host_kernels.add_largest(encoded, weight, out, count):
        return
    indices, values = _split_pairs(encoded)
    for part in blocks(values):
        out[indices[part]] += np.multiply(values[part], weight, dtype=out.dtype)
