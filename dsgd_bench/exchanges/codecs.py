"""Codecs: how few bytes a vector is on the wire, and what is left of it.

Each writes vectors of one length into a buffer of bytes and reads them again. What it
loses, the sender can add to the next vector (error feedback). Nothing of a vector's
size is made on the way: what lies between goes through blocks.

A vector on a GPU is coded there, and its bytes lie there, too: they alone cross the
bus. They are the same ones, but for the scale of `Sign`, a sum in another order. Where
a codec only copies, CuPy does so by the same lines; the others have kernels.

A sum is formed of vectors that were read again, in their own precision: what most
codecs write cannot be added up, and 16-bit numbers not by every MPI library alike.
"""

from collections.abc import Callable
from typing import Literal, Protocol

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, blocks, gpu, on_gpu
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.ledger import Ledger

Bytes = NDArray[np.uint8]

CodecName = Literal["whole", "bfloat16", "half", "sign", "top", "stride"]

PAIR = 8
"""Bytes of an element that is sent with its place."""

SINGLE = 4
"""Bytes of a number in single precision."""

MAX_TOP_ELEMENTS = 2**31 - 1
"""Length of the longest vector that `Top` encodes: its indices are int32."""

BITS = np.unpackbits(np.arange(256, dtype=np.uint8)).reshape(256, 8)
"""The eight bits of every byte."""


class Codec(Protocol):
    """Writes vectors into bytes and reads them.

    Attributes
    ----------
    nbytes : int
        Bytes of a vector that is written.
    """

    nbytes: int

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Write `values` into `out`; `turn` counts the vectors of all ranks."""

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Read a whole vector into `out`."""


class Whole:
    """Every element as it is."""

    def __init__(self, like: Array, share: float) -> None:
        del share
        self.nbytes = like.nbytes

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Copy."""
        del turn
        out.view(values.dtype)[:] = values

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Copy back."""
        del turn
        out[:] = coded.view(out.dtype)


class Half:
    """IEEE half precision: 11 significant bits, nothing above 65,504."""

    def __init__(self, like: Array, share: float) -> None:
        del share
        self.nbytes = 2 * like.size

    @np.errstate(over="ignore")
    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Round; what is too large becomes infinite."""
        del turn
        if on_gpu(values):
            gpu().write_half(values, out)
            return
        np.copyto(out.view(np.float16), values, casting="same_kind")

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Copy back."""
        del turn
        if on_gpu(out):
            gpu().read_half(coded, out)
            return
        out[:] = coded.view(np.float16)


class BFloat16:
    """The upper half of single precision: 8 significant bits, of any size."""

    def __init__(self, like: Array, share: float) -> None:
        del share
        self.nbytes = 2 * like.size
        self._parts = blocks(like)
        self._words = np.empty(0 if on_gpu(like) else self._parts[0].stop, np.uint32)

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Round to the nearest; NumPy has no such type, so by its bits."""
        del turn
        if on_gpu(values):
            gpu().write_bfloat16(values, out)
            return
        upper = out.view(np.uint16)
        for part in self._parts:
            words = self._words[: part.stop - part.start]
            np.copyto(words.view(np.float32), values[part], casting="same_kind")
            words += 0x8000
            words >>= 16
            np.copyto(upper[part], words, casting="same_kind")

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Put the bits back; those that were cut off are zero."""
        del turn
        if on_gpu(out):
            gpu().read_bfloat16(coded, out)
            return
        upper = coded.view(np.uint16)
        for part in self._parts:
            words = self._words[: part.stop - part.start]
            words[:] = upper[part]
            words <<= 16
            out[part] = words.view(np.float32)


class Sign:
    """One bit per element, and the mean absolute value of all."""

    def __init__(self, like: Array, share: float) -> None:
        del share
        self.nbytes = SINGLE + -(-like.size // 8)
        self._parts = blocks(like)  # of whole bytes each, but the last one

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Pack the signs after the scale, the mean of all absolute values."""
        del turn
        if on_gpu(values):
            gpu().write_signs(values, out)
            return
        total = 0.0
        for part in self._parts:
            total += float(np.abs(values[part]).sum())
            bits = np.packbits(values[part] > 0)
            start = SINGLE + part.start // 8
            out[start : start + bits.size] = bits
        out[:SINGLE].view(np.float32)[0] = total / max(values.size, 1)

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Give every element the scale, with its sign.

        Eight at a time, looked up by their byte: three times as fast as to unpack the
        bits and compute with them.
        """
        del turn
        if on_gpu(out):
            gpu().read_signs(coded, out)
            return
        scale = float(coded[:SINGLE].view(np.float32)[0])
        eights = np.empty(BITS.shape, out.dtype)
        np.multiply(BITS, 2 * scale, out=eights)
        eights -= scale
        signs = coded[SINGLE:]
        for part in self._parts:
            start, end = part.start // 8, part.stop // 8
            rows = out[8 * start : 8 * end].reshape(-1, 8)
            # unless told to clip, NumPy writes to a copy of the rows first
            np.take(eights, signs[start:end], axis=0, out=rows, mode="clip")
        rest = out.size % 8
        if rest:
            out[-rest:] = eights[signs[-1], :rest]


class Top:
    """The largest elements, a given share of all, each with its place.

    Sizes are compared by their bits, which are in the order of the numbers; NaN comes
    after infinity, and so is sent.
    """

    def __init__(self, like: Array, share: float) -> None:
        if like.size > MAX_TOP_ELEMENTS:
            raise ConfigError(
                f"the codec 'top' sends 32-bit indices and cannot encode {like.size:,} "
                f"elements (at most {MAX_TOP_ELEMENTS:,}): use a smaller model or "
                "another algorithm.codec"
            )
        self._count = min(like.size, max(1, round(share * like.size)))
        self.nbytes = PAIR * self._count
        self._parts = blocks(like)
        self._keys = np.empty(0 if on_gpu(like) else like.size, f"u{like.itemsize}")
        self._but_sign = np.iinfo(f"i{like.itemsize}").max

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Find the least of the largest, then all above it, and the first as large."""
        del turn
        if on_gpu(values):
            gpu().write_largest(values, out, self._count)
            return
        if not self._count:
            return
        bits = values.view(self._keys.dtype)
        least, left = self._least(bits)
        places, found = self._split(out)
        done = 0
        for part in self._parts:
            size = bits[part] & self._but_sign
            large = np.flatnonzero(size >= least if left else size > least)
            equal = np.flatnonzero(size[large] == least)
            if equal.size > left:
                large = np.delete(large, equal[left:])
            left = max(left - equal.size, 0)
            end = done + large.size
            places[done:end] = large + part.start
            found[done:end] = values[part][large]
            done = end

    def _least(self, bits: NDArray[np.unsignedinteger]) -> tuple[int, int]:
        """Return the least size that is sent, and how many of that size are sent.

        Sizes are inverted, so that zeros come last. NumPy's vectorized selection takes
        ten times as long where most keys equal the first, and a mean of sparse vectors
        consists mostly of zeros.
        """
        count, keys = self._count, self._keys
        for part in self._parts:
            np.bitwise_and(bits[part], self._but_sign, out=keys[part])
            np.invert(keys[part], out=keys[part])
        keys.partition(count - 1)
        last = keys[count - 1]
        return int(~last), int(np.count_nonzero(keys[:count] == last))

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Put them in their places; all others are zero."""
        del turn
        if on_gpu(out):
            gpu().read_largest(coded, out, self._count)
            return
        places, found = self._split(coded)
        out.fill(0.0)
        out[places] = found

    def _split(self, coded: Bytes) -> tuple[NDArray[np.int32], NDArray[np.float32]]:
        half = coded.size // 2
        return coded[:half].view(np.int32), coded[half:].view(np.float32)


class Stride:
    """Every m-th element, in each turn others, where a share of 1/m is sent.

    All ranks count alike, so no place is sent.
    """

    def __init__(self, like: Array, share: float) -> None:
        self._every = max(1, round(1 / share)) if share else max(like.size, 1)
        self.nbytes = SINGLE * -(-like.size // self._every)

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Take those of this turn."""
        taken = values[turn % self._every :: self._every]
        numbers = out.view(np.float32)
        numbers[: taken.size] = taken
        numbers[taken.size :] = 0.0

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Put them back; all others are zero."""
        out.fill(0.0)
        places = out[turn % self._every :: self._every]
        places[:] = coded.view(np.float32)[: places.size]


CODECS: dict[CodecName, Callable[[Array, float], Codec]] = {
    "whole": Whole,
    "bfloat16": BFloat16,
    "half": Half,
    "sign": Sign,
    "top": Top,
    "stride": Stride,
}
"""Name -> what makes one for vectors like a given one, and the share to be sent."""


class Priced:
    """A codec that tells a simulated network what it does, so that it takes time."""

    def __init__(
        self, codec: Codec, name: CodecName, coded: Callable[[str, int, int], None]
    ) -> None:
        self._codec, self._name, self._coded = codec, name, coded
        self.nbytes = codec.nbytes

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Write, and report the bytes of the vector."""
        self._codec.encode(values, out, turn)
        self._coded(self._name, values.nbytes, 0)

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Read, and report the bytes of the vector."""
        self._codec.decode(coded, out, turn)
        self._coded(self._name, 0, out.nbytes)


def priced(codec: Codec, name: CodecName, ledger: Ledger) -> Codec:
    """Return a codec for a rank's blocks of `Ledger.updating`; on MPI it is `codec`."""
    return codec if ledger.coded is None else Priced(codec, name, ledger.coded)


def share_of_bytes(name: CodecName, share: float, dtype: str = "float32") -> float:
    """Return the bytes of a long vector on the wire over those that it has."""
    like = np.empty(1 << 16, dtype)
    return CODECS[name](like, share).nbytes / like.nbytes


def buffer(codec: Codec, like: Array) -> Bytes:
    """Make room for one vector on the wire, in the memory of `like`."""
    return np.zeros_like(like, np.uint8, shape=codec.nbytes)
