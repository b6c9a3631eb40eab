"""GPU codec kernels: encoded bytes and decoded values match the NumPy codecs."""

from functools import partial

import numpy as np
import pytest

from dsgd_bench.exchanges.codecs import CODECS, FLOAT32_BYTES, allocate_encoded

SIZES = (0, 1, 7, 8, 9, 1000, 100_003)
SHARE, TURN = 0.1, 3

TYPES = pytest.mark.parametrize("dtype", ["float32", "float64"])


def drawn(size, dtype):
    """Return numbers whose magnitudes range from fp16 underflow to fp16 overflow."""
    random = np.random.default_rng(size)
    spread = 10.0 ** random.uniform(-9, 6, size)
    return (random.standard_normal(size) * spread).astype(dtype)


def few(size, dtype):
    """Return numbers with many ties, whose sums are exact in any order."""
    return np.round(drawn(size, dtype) % 4, 0)  # up to 100,003 x 4 < 2^24


def halfway(size, dtype):
    """Return numbers halfway between two adjacent fp16 or bfloat16 values."""
    random = np.random.default_rng(size)
    odd = 2 * random.integers(2**7, 2**11, size) + 1
    return np.ldexp(odd, random.integers(-30, 6, size)).astype(dtype)


def infinite(size, dtype):
    x = drawn(size, dtype)
    x[::5], x[3::7] = np.inf, -np.inf
    return x


def no_number(size, dtype):
    x = infinite(size, dtype)
    x[4::11] = np.nan
    return x


def between(place, x):
    """Copy `x` to the backend at an offset of one element; also return the buffer."""
    frame = place.put(np.concatenate([[42], x, [42]]).astype(x.dtype))
    return frame[1:-1], frame


def write(name, values, coded):
    CODECS[name](values, SHARE).encode(values, coded, TURN)


def read(name, coded, out):
    CODECS[name](out, SHARE).decode(coded, out, TURN)


@TYPES
@pytest.mark.parametrize("values", [drawn, few, halfway, infinite, no_number])
@pytest.mark.parametrize("name", CODECS)
@pytest.mark.filterwarnings("ignore:(invalid value|overflow)")
def test_a_vector_is_coded_as_on_the_host(place, name, values, dtype):
    for size in SIZES:
        x = values(size, dtype)
        codec = CODECS[name](x, SHARE)
        expected, here = allocate_encoded(codec, x), np.empty_like(x)
        codec.encode(x, expected, TURN)
        codec.decode(expected, here, TURN)

        there, _ = between(place, x)
        coded = place.put(np.full_like(expected, 99))
        place.run(partial(write, name), there, coded)
        found = place.get(coded)
        # the scale is summed in a different order
        if name == "sign" and values is not few:
            scales = [
                each[:FLOAT32_BYTES].view(np.float32) for each in (found, expected)
            ]
            np.testing.assert_allclose(*scales, rtol=1e-5)
            found[:FLOAT32_BYTES] = expected[:FLOAT32_BYTES]
        np.testing.assert_array_equal(found, expected)

        there, frame = between(place, np.full_like(x, 7))
        place.run(partial(read, name), place.put(expected), there)
        around = place.get(frame)
        np.testing.assert_array_equal(around[1:-1], here)
        assert around[0] == around[-1] == 42


def test_what_a_gpu_calls_no_number_stays_none(place):
    """A GPU's NaN has all bits but the sign set, so rounding up would make it -0."""
    x = np.full(3, 0x7FFFFFFF, np.uint32).view(np.float32)
    for name in ("bfloat16", "half"):
        coded, out = place.put(np.zeros(6, np.uint8)), place.put(np.zeros_like(x))
        place.run(partial(write, name), place.put(x), coded)
        place.run(partial(read, name), coded, out)
        assert np.isnan(place.get(out)).all()


def test_the_scale_of_signs_repeats_bit_for_bit(place):
    x, found = place.put(drawn(100_003, "float32")), []
    for _ in range(2):
        coded = place.put(np.zeros(FLOAT32_BYTES + 100_003 // 8 + 1, np.uint8))
        place.run(partial(write, "sign"), x, coded)
        found.append(place.get(coded))
    np.testing.assert_array_equal(*found)
