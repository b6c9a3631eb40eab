"""The formats bfloat16 and float16, and conversion within a vector's own memory."""

from collections.abc import Sequence

import numpy as np

from dsgd_bench.arrays.codecs import codec_kernels
from dsgd_bench.arrays.compiled import host_kernels
from dsgd_bench.arrays.dispatch import gpu_kernels
from dsgd_bench.arrays.host_codecs import Bytes
from dsgd_bench.arrays.updates import norm
from dsgd_bench.arrays.vectors import Array, blocks, on_gpu

FLOAT16_MAX = 65504.0

HEAD_ELEMENTS = 2**15
"""Elements at the start of a vector that a conversion in place has to copy."""

GPU_PIECES, MIN_GPU_PIECE_ELEMENTS = 64, 2**15
"""Largest number and smallest length of the `pieces` of a GPU vector."""


def pieces(x: Array) -> list[slice]:
    """Return slices of `x` that are short enough for temporaries, on any device."""
    if not on_gpu(x):
        return list(blocks(x))
    return slices_of_length(
        x.size, max(-(-x.size // GPU_PIECES), MIN_GPU_PIECE_ELEMENTS)
    )


def slices_of_length(size: int, length: int) -> list[slice]:
    """Return consecutive slices of `size` elements; the last one may be shorter."""
    return [slice(at, min(at + length, size)) for at in range(0, size, length)]


def byte_range(part: slice) -> slice:
    """Return the position of the elements `part` in an encoded vector."""
    return slice(2 * part.start, 2 * part.stop)


def encoded_like(x: Array) -> Bytes:
    """Allocate the bytes for `x` in 16 bits, on its device."""
    return np.empty_like(x, np.uint8, shape=2 * x.size)


def packed_bytes(x: Array) -> Bytes:
    """Return the start of the memory of `x`, where `SixteenBitFormat.pack` puts it."""
    return x.view(np.uint8)[: 2 * x.size]


def free_bytes(x: Array) -> Bytes:
    """Return the memory of `x` that follows its `packed_bytes`."""
    return x.view(np.uint8)[2 * x.size :]


def _doubling_slices(size: int) -> list[slice]:
    """Return slices after the head, each of which is encoded before its own start."""
    count = (max(size - 1, 0) // HEAD_ELEMENTS).bit_length()
    starts = (HEAD_ELEMENTS << k for k in range(count))
    return [slice(start, min(2 * start, size)) for start in starts]


class SixteenBitFormat:
    """The format `name`, ``"bfloat16"`` or ``"float16"``, on the device of `like`.

    Attributes
    ----------
    encode, decode, add : callable
        The ``write``, ``read`` and ``add`` functions of `CodecKernels`.
    is_compiled : bool
        Whether the C extension has fused kernels for this format and device.
    """

    def __init__(self, name: str, like: Array) -> None:
        self.name, kernels = name, codec_kernels(like)
        self.is_compiled = name == "bfloat16" and not on_gpu(like)
        self._dtype = like.dtype
        self.encode, self.decode, self.add = (
            (kernels.write_half, kernels.read_half, kernels.add_half)
            if name == "float16"
            else (kernels.write_bfloat16, kernels.read_bfloat16, kernels.add_bfloat16)
        )

    def extract(
        self, x: Array, encoded: Bytes, share: float = 1.0, copies: float = 1.0
    ) -> None:
        """Encode `share` times `x`, and subtract the rounded value `copies` times.

        By default, only the rounding error is left in `x`.
        """
        if self.is_compiled and host_kernels.extract_bfloat16(
            x, encoded, share, copies
        ):
            return
        if on_gpu(x):
            gpu_kernels().extract_rounded(self.name, x, encoded, share, copies)
            return
        for part in blocks(x):
            block, out = x[part], encoded[byte_range(part)]
            self.encode(block if share == 1.0 else block * share, out)
            self.add(out, -copies, block)

    def replace_rounded(self, x: Array, encoded: Bytes) -> None:
        """Keep the rounding error of `x`, and add `encoded` to it."""
        if self.is_compiled and host_kernels.replace_bfloat16(x, encoded):
            return
        if on_gpu(x):
            gpu_kernels().replace_rounded(self.name, x, encoded)
            return
        for part in blocks(x):
            self.extract(x[part], encoded_like(x[part]))
            self.add(encoded[byte_range(part)], 1.0, x[part])

    @np.errstate(all="ignore")  # the caller checks the result
    def sum_encoded(self, vectors: Sequence[Bytes], scale: float, out: Bytes) -> None:
        """Encode the scaled sum of encoded `vectors` in `out`, which may be one."""
        if self.is_compiled and self._dtype == np.float32:
            end = out.size - out.size % 4  # the kernel takes pairs of elements
            *pairs, result = (x[:end].view(np.float32) for x in (*vectors, out))
            if host_kernels.sum_bfloat16_pairs(pairs, scale, result):
                vectors, out = [x[end:] for x in vectors], out[end:]
        first, *others = vectors
        for part in pieces(out.view(np.uint16)) if out.size else ():
            position = byte_range(part)
            total = np.empty_like(out, self._dtype, shape=part.stop - part.start)
            self.decode(first[position], total)
            for other in others:
                self.add(other[position], 1.0, total)
            total *= scale
            self.encode(total, out[position])

    def encode_sum(self, vectors: Sequence[Array], scale: float, out: Bytes) -> None:
        """Encode the scaled sum of the rounded host `vectors`."""
        if self.is_compiled and host_kernels.write_bfloat16_sum(vectors, scale, out):
            return
        for part in blocks(vectors[0]):
            rounded = [encoded_like(vector[part]) for vector in vectors]
            for vector, encoded in zip(vectors, rounded, strict=True):
                self.encode(vector[part], encoded)
            self.sum_encoded(rounded, scale, out[byte_range(part)])

    def allreduce(self, vectors: Sequence[Array], scale: float) -> None:
        """Replace all host `vectors` by the decoded result of `encode_sum`."""
        if self.is_compiled and host_kernels.allreduce_bfloat16(vectors, scale):
            return
        for part in blocks(vectors[0]):
            views = [vector[part] for vector in vectors]
            encoded = encoded_like(views[0])
            self.encode_sum(views, scale, encoded)
            for view in views:
                self.decode(encoded, view)

    def average_pair(self, own: Bytes, remote: Bytes, remainder: Array) -> None:
        """Average two encoded vectors, and conserve their sum with `remainder`.

        `remote` gets the rounded half of the sum of all three, `own` the rounded rest,
        and `remainder` the error of that. The compiled kernels need a single pass.
        """
        if on_gpu(remainder):
            gpu_kernels().average_rounded(self.name, own, remote, remainder)
            return
        if self.name == "float16":
            is_done = host_kernels.average_half_pair(own, remote, remainder)
        else:
            is_done = host_kernels.average_bfloat16_pair(own, remote, remainder)
        if is_done:
            return
        for part in blocks(remainder):
            total, position = remainder[part], byte_range(part)
            self.add(own[position], 1.0, total)
            self.add(remote[position], 1.0, total)
            self.encode(total * 0.5, remote[position])
            self.add(remote[position], -1.0, total)
            self.extract(total, own[position])

    def pack(self, x: Array) -> Bytes:
        """Encode `x` into its `packed_bytes`, and return them; the rest is free."""
        packed, head = packed_bytes(x), x[:HEAD_ELEMENTS]
        self.encode(head.copy(), packed[: 2 * head.size])
        for part in _doubling_slices(x.size):
            self.encode(x[part], packed[byte_range(part)])
        return packed

    def pack_sum(self, vectors: Sequence[Array], scale: float) -> Bytes:
        """Act like `pack` on the first vector, with the values of `encode_sum`."""
        packed = packed_bytes(vectors[0])
        head, *others = (vector[:HEAD_ELEMENTS] for vector in vectors)
        self.encode_sum([head.copy(), *others], scale, packed[: 2 * head.size])
        for part in _doubling_slices(vectors[0].size):
            views = [vector[part] for vector in vectors]
            self.encode_sum(views, scale, packed[byte_range(part)])
        return packed

    def unpack(self, x: Array) -> None:
        """Decode the `packed_bytes` of `x` into `x`."""
        packed, head = packed_bytes(x), x[:HEAD_ELEMENTS]
        for part in reversed(_doubling_slices(x.size)):
            self.decode(packed[byte_range(part)], x[part])
        self.decode(packed[: 2 * head.size].copy(), head)

    def round(self, x: Array) -> None:
        """Round `x` to this format, in place."""
        if x.size <= HEAD_ELEMENTS:  # `pack` and `unpack` would each copy it
            encoded = encoded_like(x)
            self.encode(x, encoded)
            self.decode(encoded, x)
        else:
            self.pack(x)
            self.unpack(x)


@np.errstate(over="ignore", invalid="ignore")
def fits_float16(x: Array) -> bool:
    """Return whether all elements are finite in float16; one pass, as a rule."""
    return norm(x) <= FLOAT16_MAX or all(
        float(abs(x[part]).max()) <= FLOAT16_MAX for part in pieces(x)
    )
