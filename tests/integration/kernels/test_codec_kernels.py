"""GPU codec kernels: encoded bytes and decoded values match the NumPy codecs."""

from functools import partial

import numpy as np
import pytest

from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat, encoded_like
from dsgd_bench.exchanges.codecs import CODECS, FLOAT32_BYTES, allocate_encoded

SIZES = (0, 1, 7, 8, 9, 1000, 100_003)
DENSITY, TURN, WEIGHT = 0.1, 3, 0.3


def wide_range_values(size, dtype):
    """Return numbers whose magnitudes range from fp16 underflow to fp16 overflow."""
    random = np.random.default_rng(size)
    spread = 10.0 ** random.uniform(-9, 6, size)
    return (random.standard_normal(size) * spread).astype(dtype)


def tied_values(size, dtype):
    """Return numbers with many ties, whose sums are exact in any order."""
    return np.round(wide_range_values(size, dtype) % 4, 0)  # up to 100,003 x 4 < 2^24


def halfway_values(size, dtype):
    """Return numbers halfway between two adjacent fp16 or bfloat16 values."""
    random = np.random.default_rng(size)
    odd = 2 * random.integers(2**7, 2**11, size) + 1
    return np.ldexp(odd, random.integers(-30, 6, size)).astype(dtype)


def values_with_infinity(size, dtype):
    x = wide_range_values(size, dtype)
    x[::5], x[3::7] = np.inf, -np.inf
    return x


def values_with_nan(size, dtype):
    x = values_with_infinity(size, dtype)
    x[4::11] = np.nan
    return x


def put_with_margins(backend, x):
    """Copy `x` to the backend at an offset of one element; also return the buffer."""
    frame = backend.put(np.concatenate([[42], x, [42]]).astype(x.dtype))
    return frame[1:-1], frame


def encode(name, values, encoded):
    CODECS[name](values, DENSITY).encode(values, encoded, TURN)


def decode(name, encoded, out):
    CODECS[name](out, DENSITY).decode(encoded, out, TURN)


def add_decoded(name, encoded, out):
    CODECS[name](out, DENSITY).add_decoded(encoded, WEIGHT, out, TURN)


@pytest.mark.parametrize(
    "dtype", ["float32", pytest.param("float64", marks=pytest.mark.slow)]
)
@pytest.mark.parametrize(
    "values",
    [
        wide_range_values,
        tied_values,
        halfway_values,
        values_with_infinity,
        values_with_nan,
    ],
)
@pytest.mark.parametrize("name", CODECS)
@pytest.mark.filterwarnings("ignore:(invalid value|overflow)")
def test_codec_matches_host(backend, name, values, dtype):
    for size in SIZES:
        x = values(size, dtype)
        codec = CODECS[name](x, DENSITY)
        expected, on_host = allocate_encoded(codec, x), np.empty_like(x)
        codec.encode(x, expected, TURN)
        codec.decode(expected, on_host, TURN)

        on_backend, _ = put_with_margins(backend, x)
        encoded = backend.put(np.full_like(expected, 99))
        backend.run(partial(encode, name), on_backend, encoded)
        actual = backend.get(encoded)
        # the scale is summed in a different order
        if name == "sign" and values is not tied_values:
            scales = [
                each[:FLOAT32_BYTES].view(np.float32) for each in (actual, expected)
            ]
            np.testing.assert_allclose(*scales, rtol=1e-5)
            actual[:FLOAT32_BYTES] = expected[:FLOAT32_BYTES]
        np.testing.assert_array_equal(actual, expected)

        on_backend, frame = put_with_margins(backend, np.full_like(x, 7))
        backend.run(partial(decode, name), backend.put(expected), on_backend)
        around = backend.get(frame)
        np.testing.assert_array_equal(around[1:-1], on_host)
        assert around[0] == around[-1] == 42

        on_backend, _ = put_with_margins(backend, x)
        backend.run(partial(add_decoded, name), backend.put(expected), on_backend)
        np.testing.assert_array_equal(backend.get(on_backend), x + WEIGHT * on_host)


@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.parametrize("name", ["bfloat16", "float16"])
@pytest.mark.parametrize("start", [0, 1], ids=["packed", "scalar"])
def test_fused_sixteen_bit_kernels_match_host(backend, name, dtype, start):
    def operate(x, own, remote):
        form, x = SixteenBitFormat(name, x), x[start:]
        form.extract(x, own, 0.25, 3.0)
        form.average_pair(own, remote, x)
        form.replace_rounded(x, remote)

    random = np.random.default_rng(0)
    x, other = random.standard_normal((2, 1003)).astype(dtype)
    own, remote = encoded_like(x[start:]), encoded_like(x[start:])
    SixteenBitFormat(name, x).encode(other[start:], remote)
    on_backend = [backend.put(vector) for vector in (x, own, remote)]
    backend.run(operate, *on_backend)
    operate(x, own, remote)
    for actual, expected in zip(on_backend, (x, own, remote), strict=True):
        np.testing.assert_array_equal(backend.get(actual), expected)


def test_gpu_nan_is_preserved(backend):
    """A GPU's NaN has all bits but the sign set, so rounding up would make it -0."""
    x = np.full(3, 0x7FFFFFFF, np.uint32).view(np.float32)
    for name in ("bfloat16", "fp16"):
        encoded, out = backend.put(np.zeros(6, np.uint8)), backend.put(np.zeros_like(x))
        backend.run(partial(encode, name), backend.put(x), encoded)
        backend.run(partial(decode, name), encoded, out)
        assert np.isnan(backend.get(out)).all()


def test_sign_scale_is_reproducible_bit_for_bit(backend):
    x, actual = backend.put(wide_range_values(100_003, "float32")), []
    for _ in range(2):
        encoded = backend.put(np.zeros(FLOAT32_BYTES + 100_003 // 8 + 1, np.uint8))
        backend.run(partial(encode, "sign"), x, encoded)
        actual.append(backend.get(encoded))
    np.testing.assert_array_equal(*actual)
