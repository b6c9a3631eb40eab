"""The fused 16-bit passes give the bits of their formulas, on every kernel path."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal

from dsgd_bench.arrays import SgdRule
from dsgd_bench.arrays.gossip_step import SgdStep
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat, encoded_like
from dsgd_bench.arrays.sixteen_bit_steps import (
    PushedShare,
    published_step,
    push_share,
    push_step,
)
from dsgd_bench.arrays.updates import ScratchPair

STREAMED_SIZE = 2**21 + 3

pytestmark = [
    pytest.mark.usefixtures("kernel_path"),
    pytest.mark.parametrize(
        ("name", "dtype", "size"),
        [
            ("bfloat16", "float32", 1),
            ("bfloat16", "float64", 70_001),
            ("float16", "float32", 70_001),
            ("bfloat16", "float32", STREAMED_SIZE),
        ],
    ),
]
for_each_rule = pytest.mark.parametrize(
    "rule", [SgdRule(0.1, 0.0), SgdRule(0.1, 0.9, 0.01, True)], ids=["sgd", "nesterov"]
)


@pytest.fixture
def vectors(dtype, size):
    values = np.random.default_rng(0).random((4, size), dtype) - 0.5
    values[0, 5:6] = np.nan
    return [row.copy() for row in values]


@pytest.fixture
def form(name, vectors):
    return SixteenBitFormat(name, vectors[0])


def encode(form, x):
    encoded = encoded_like(x)
    form.encode(x, encoded)
    return encoded


def rounded(form, x):
    if form.name == "float16":
        return x.astype(np.float16).astype(x.dtype)
    bits = (x.astype(np.float32).view(np.uint32) + 0x8000) & 0xFFFF0000
    return bits.view(np.float32).astype(x.dtype)


def updated(x, g, u, rule):
    """Return the model and the velocity after a step."""
    if not rule.momentum:
        return x - rule.lr * g, u.copy()
    direction = rule.decay * x + g
    u = rule.momentum * u + direction
    return x - rule.lr * (rule.momentum * u + direction), u


def make_step(x, g, u, rule):
    return SgdStep(x, g, u if rule.momentum else None, rule, ScratchPair.like(x))


@for_each_rule
def test_published_step(form, vectors, rule):
    x, g, u, other = vectors
    expected = updated(x - rounded(form, x) + rounded(form, other), g, u, rule)
    published = encode(form, other)
    published_step(form, make_step(x, g, u, rule), published)
    assert_array_equal((x, u), expected)
    assert_array_equal(published, encode(form, x))


@for_each_rule
def test_push_step(form, vectors, rule):
    x, g, u, other = vectors
    total, velocity = updated(x, g, u, rule)
    total += rounded(form, other)
    share, z = PushedShare(encode(form, other), encoded_like(x), 0.7, 0.5), x.copy()
    push_step(form, make_step(x, g, u, rule), share, z)
    assert_array_equal(x, total - rounded(form, total / 2))
    assert_array_equal((z, u), (total / 0.7, velocity))
    assert_array_equal(share.sent, encode(form, total / 2))


def test_push_share(form, vectors):
    x, z, _, other = vectors
    total = x + rounded(form, other)
    share = PushedShare(encode(form, other), encoded_like(x), 0.7, 0.5)
    push_share(form, x, share, z)
    assert_array_equal((x, z), (total - rounded(form, total / 2), total / 0.7))
    assert_array_equal(share.sent, encode(form, total / 2))


def test_extraction_and_replacement(form, vectors):
    x, y, z, _ = vectors
    share, encoded = rounded(form, x * 0.3), encoded_like(x)
    expected = x - 2 * share, y - rounded(form, y) + share, share
    form.extract(x, encoded, 0.3, 2.0)
    form.replace_rounded(y, encoded)
    form.decode(encoded, z)
    assert_array_equal((x, y, z), expected)


def test_sums_round_their_inputs_and_their_result(form, vectors):
    expected = rounded(form, sum(rounded(form, x) for x in vectors) * 0.3)
    encoded = [encode(form, x) for x in vectors]
    form.sum_encoded(encoded, 0.3, encoded[1])
    assert_array_equal(encoded[1], encode(form, expected))
    first = vectors[0].copy()
    form.pack_sum([first, *vectors[1:]], 0.3)
    form.unpack(first)
    form.allreduce(vectors, 0.3)
    for result in (first, *vectors):
        assert_array_equal(result, expected)
