"""Compression codecs: fp16, bfloat16, sign (1-bit), top-k and strided sparsification.

A codec encodes vectors of a fixed length into a byte buffer and decodes them again. The
sender can add the compression error to the next vector (error feedback). Codecs work
block by block and allocate no vector-sized temporaries.

A GPU vector is encoded on the GPU into a GPU buffer, so only compressed bytes cross the
bus. The bytes match the host encoding, except for the scale of `SignCodec`, which is
summed in a different order. Codecs that only copy run the same code through CuPy; the
others have CUDA kernels.

Vectors are decoded and summed in their original precision, because most encodings
cannot be added, and MPI libraries differ in how they reduce 16-bit floats.
"""

from collections.abc import Callable, Mapping
from typing import Any, Literal, Protocol

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, blocks, gpu_kernels, on_gpu
from dsgd_bench.compat.renamed_settings import (
    ALGORITHM_SETTINGS,
    CODEC_NAMES,
    CodecTable,
    FormerCodecName,
    former_keywords,
)
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.step_timers import StepTimers

Bytes = NDArray[np.uint8]

CodecName = Literal[
    "none", "bfloat16", "fp16", "sign", "topk", "stride", FormerCodecName
]

SPARSE_CODECS = ("topk", "stride")
"""The codecs that send only the fraction `density` of the elements."""

INDEX_VALUE_BYTES = 8
"""Bytes of one (index, value) pair."""

FLOAT32_BYTES = 4
"""Bytes of a number in single precision."""

MAX_TOPK_ELEMENTS = 2**31 - 1
"""Length of the longest vector that `TopKCodec` encodes: its indices are int32."""

BYTE_BITS = np.unpackbits(np.arange(256, dtype=np.uint8)).reshape(256, 8)
"""The eight bits of every byte."""


class Codec(Protocol):
    """An encoder and decoder for vectors of a fixed length.

    Attributes
    ----------
    nbytes : int
        Size of an encoded vector in bytes.
    """

    nbytes: int

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Encode `values` into `out`; `turn` is a round number common to all ranks."""

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Decode `encoded`, overwriting all of `out`."""


class IdentityCodec:
    """The identity codec: no compression."""

    def __init__(self, like: Array, density: float) -> None:
        del density
        self.nbytes = like.nbytes

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Copy `values` into the byte buffer."""
        del turn
        out.view(values.dtype)[:] = values

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Copy the byte buffer into `out`."""
        del turn
        out[:] = encoded.view(out.dtype)


class Float16Codec:
    """IEEE half precision (fp16): 11 significant bits, largest value 65,504."""

    def __init__(self, like: Array, density: float) -> None:
        del density
        self.nbytes = 2 * like.size

    @np.errstate(over="ignore")
    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Round to fp16; values that overflow become infinite."""
        del turn
        if on_gpu(values):
            gpu_kernels().write_half(values, out)
            return
        np.copyto(out.view(np.float16), values, casting="same_kind")

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Convert from fp16 to the dtype of `out`."""
        del turn
        if on_gpu(out):
            gpu_kernels().read_half(encoded, out)
            return
        out[:] = encoded.view(np.float16)


class BFloat16Codec:
    """The upper 16 bits of a float32: 8 significant bits, with the full range."""

    def __init__(self, like: Array, density: float) -> None:
        del density
        self.nbytes = 2 * like.size
        self._parts = blocks(like)
        self._words = np.empty(0 if on_gpu(like) else self._parts[0].stop, np.uint32)

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Round to nearest with bit operations, since NumPy has no bfloat16."""
        del turn
        if on_gpu(values):
            gpu_kernels().write_bfloat16(values, out)
            return
        upper = out.view(np.uint16)
        for part in self._parts:
            words = self._words[: part.stop - part.start]
            np.copyto(words.view(np.float32), values[part], casting="same_kind")
            words += 0x8000
            words >>= 16
            np.copyto(upper[part], words, casting="same_kind")

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Expand to float32 by filling the lower 16 bits with zeros."""
        del turn
        if on_gpu(out):
            gpu_kernels().read_bfloat16(encoded, out)
            return
        upper = encoded.view(np.uint16)
        for part in self._parts:
            words = self._words[: part.stop - part.start]
            words[:] = upper[part]
            words <<= 16
            out[part] = words.view(np.float32)


class SignCodec:
    """Scaled sign compression: one bit per element, plus the mean absolute value."""

    def __init__(self, like: Array, density: float) -> None:
        del density
        self.nbytes = FLOAT32_BYTES + -(-like.size // 8)
        self._parts = blocks(like)  # all but the last block pack into whole bytes

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Write the scale (the mean absolute value), followed by the packed signs."""
        del turn
        if on_gpu(values):
            gpu_kernels().write_signs(values, out)
            return
        total = 0.0
        for part in self._parts:
            total += float(np.abs(values[part]).sum())
            bits = np.packbits(values[part] > 0)
            start = FLOAT32_BYTES + part.start // 8
            out[start : start + bits.size] = bits
        out[:FLOAT32_BYTES].view(np.float32)[0] = total / max(values.size, 1)

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Set each element to plus or minus the scale.

        A lookup table decodes eight elements per byte, which is three times as fast as
        unpacking the bits and multiplying.
        """
        del turn
        if on_gpu(out):
            gpu_kernels().read_signs(encoded, out)
            return
        scale = float(encoded[:FLOAT32_BYTES].view(np.float32)[0])
        lookup = np.empty(BYTE_BITS.shape, out.dtype)
        np.multiply(BYTE_BITS, 2 * scale, out=lookup)
        lookup -= scale
        signs = encoded[FLOAT32_BYTES:]
        for part in self._parts:
            start, end = part.start // 8, part.stop // 8
            rows = out[8 * start : 8 * end].reshape(-1, 8)
            # without mode="clip", NumPy first writes to a temporary copy of `rows`
            np.take(lookup, signs[start:end], axis=0, out=rows, mode="clip")
        tail = out.size % 8
        if tail:
            out[-tail:] = lookup[signs[-1], :tail]


class TopKCodec:
    """Top-k sparsification: the largest-magnitude elements, with their indices.

    k is the fraction `density` of all elements. Magnitudes are compared as bit
    patterns, which preserves their order. NaN sorts above infinity and is therefore
    sent.
    """

    def __init__(self, like: Array, density: float) -> None:
        if like.size > MAX_TOPK_ELEMENTS:
            raise ConfigError(
                f"codec 'topk' sends 32-bit indices and cannot encode {like.size:,} "
                f"elements (at most {MAX_TOPK_ELEMENTS:,}): use a smaller model or "
                "another algorithm.codec"
            )
        self._count = min(like.size, max(1, round(density * like.size)))
        self.nbytes = INDEX_VALUE_BYTES * self._count
        self._parts = blocks(like)
        self._keys = np.empty(0 if on_gpu(like) else like.size, f"u{like.itemsize}")
        self._magnitude_mask = np.iinfo(f"i{like.itemsize}").max

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Write all elements above the k-th largest magnitude, and the first ties."""
        del turn
        if on_gpu(values):
            gpu_kernels().write_largest(values, out, self._count)
            return
        if not self._count:
            return
        bits = values.view(self._keys.dtype)
        threshold, ties_left = self._threshold(bits)
        indices, selected = self._split(out)
        written = 0
        for part in self._parts:
            magnitudes = bits[part] & self._magnitude_mask
            large = np.flatnonzero(
                magnitudes >= threshold if ties_left else magnitudes > threshold
            )
            ties = np.flatnonzero(magnitudes[large] == threshold)
            if ties.size > ties_left:
                large = np.delete(large, ties[ties_left:])
            ties_left = max(ties_left - ties.size, 0)
            end = written + large.size
            indices[written:end] = large + part.start
            selected[written:end] = values[part][large]
            written = end

    def _threshold(self, bits: NDArray[np.unsignedinteger]) -> tuple[int, int]:
        """Return the smallest magnitude that is sent, and how many ties are sent.

        The keys are inverted so that zeros sort last. NumPy's vectorized selection is
        ten times slower if most keys equal the smallest one, and a mean of sparse
        vectors consists mostly of zeros.
        """
        count, keys = self._count, self._keys
        for part in self._parts:
            np.bitwise_and(bits[part], self._magnitude_mask, out=keys[part])
            np.invert(keys[part], out=keys[part])
        keys.partition(count - 1)
        last = keys[count - 1]
        return int(~last), int(np.count_nonzero(keys[:count] == last))

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Scatter the values to their indices, and zero all other elements."""
        del turn
        if on_gpu(out):
            gpu_kernels().read_largest(encoded, out, self._count)
            return
        indices, selected = self._split(encoded)
        out.fill(0.0)
        out[indices] = selected

    def _split(self, encoded: Bytes) -> tuple[NDArray[np.int32], NDArray[np.float32]]:
        half = encoded.size // 2
        return encoded[:half].view(np.int32), encoded[half:].view(np.float32)


class StrideCodec:
    """Strided sparsification: every m-th element for `density` = 1/m.

    The offset rotates with `turn`, which all ranks know, so no indices are sent.
    """

    def __init__(self, like: Array, density: float) -> None:
        self._stride = max(1, round(1 / density)) if density else max(like.size, 1)
        self.nbytes = FLOAT32_BYTES * -(-like.size // self._stride)

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Write the elements selected by `turn`."""
        selected = values[turn % self._stride :: self._stride]
        numbers = out.view(np.float32)
        numbers[: selected.size] = selected
        numbers[selected.size :] = 0.0

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Restore the elements selected by `turn`, and zero all others."""
        out.fill(0.0)
        selected = out[turn % self._stride :: self._stride]
        selected[:] = encoded.view(np.float32)[: selected.size]


CODECS: dict[CodecName, Callable[[Array, float], Codec]] = CodecTable(
    {
        "none": IdentityCodec,
        "bfloat16": BFloat16Codec,
        "fp16": Float16Codec,
        "sign": SignCodec,
        "topk": TopKCodec,
        "stride": StrideCodec,
    }
)
"""Codec name -> constructor, which takes a template vector and the fraction to send."""


class TimedCodec:
    """A codec wrapper that reports its work to the simulator's cost model."""

    def __init__(
        self,
        codec: Codec,
        name: CodecName,
        report_work: Callable[[str, int, int], None],
    ) -> None:
        self._codec = codec
        self._name = CODEC_NAMES.get(name, name)
        self._report_work = report_work
        self.nbytes = codec.nbytes

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Encode, and report the uncompressed size."""
        self._codec.encode(values, out, turn)
        self._report_work(self._name, values.nbytes, 0)

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Decode, and report the uncompressed size."""
        self._codec.decode(encoded, out, turn)
        self._report_work(self._name, 0, out.nbytes)


def with_simulated_cost(codec: Codec, name: CodecName, ledger: StepTimers) -> Codec:
    """Return `codec`, wrapped in `TimedCodec` if the simulator models its cost.

    Call the result only inside a ``with ledger.updating`` block.
    """
    return codec if ledger.coded is None else TimedCodec(codec, name, ledger.coded)


def codec_settings(settings: Mapping[str, Any]) -> tuple[CodecName, float]:
    """Return the codec and density of an algorithm, which may use the former names."""
    current = {ALGORITHM_SETTINGS.get(key, key): x for key, x in settings.items()}
    codec: Any = CODEC_NAMES.get(current["codec"], current["codec"])
    return codec, current.get("density", 1.0)


@former_keywords(ALGORITHM_SETTINGS)
def compressed_fraction(
    name: CodecName, density: float, dtype: str = "float32"
) -> float:
    """Return the ratio of compressed to uncompressed size for a long vector."""
    like = np.empty(1 << 16, dtype)
    return CODECS[name](like, density).nbytes / like.nbytes


def allocate_encoded(codec: Codec, like: Array) -> Bytes:
    """Allocate a buffer for one encoded vector, on the same device as `like`."""
    return np.zeros_like(like, np.uint8, shape=codec.nbytes)
