"""The fused bfloat16 kernels equal NumPy at every remainder, and on special values."""

import numpy as np
import pytest

from dsgd_bench.arrays import SgdRule, compiled
from dsgd_bench.arrays.gossip_step import SgdStep
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat, encoded_like
from dsgd_bench.arrays.sixteen_bit_steps import (
    PushedShare,
    published_step,
    push_share,
    push_step,
)
from dsgd_bench.arrays.updates import ScratchPair
from tests.support.kernel_paths import (
    COMPILED_PATHS,
    at_offset,
    awkward_values,
    bits,
    using_path,
)

SIZES = range(1, 142)
"""Sums of encoded vectors take pairs of elements, so this gives them up to 70."""


def make_step(vectors, has_momentum):
    x, g, u, _ = vectors
    rule = SgdRule(0.1, 0.9, 0.01, True) if has_momentum else SgdRule(0.1, 0.0)
    return SgdStep(x, g, u if has_momentum else None, rule, ScratchPair.like(x))


def push(form, vectors, encoded, has_momentum):
    share = PushedShare(encoded[0], encoded[1], 0.7, 0.5)
    push_step(form, make_step(vectors, has_momentum), share, vectors[3])


OPERATIONS = {
    "extract": lambda form, x, e: form.extract(x[0], e[1], 0.3, 2.0),
    "replace": lambda form, x, e: form.replace_rounded(x[0], e[1]),
    "sum_encoded": lambda form, _, e: form.sum_encoded(e, 0.3, e[1]),
    "encode_sum": lambda form, x, e: form.encode_sum(x, 0.3, e[1]),
    "allreduce": lambda form, x, _: form.allreduce(x, 0.3),
    "publish": lambda form, x, e: published_step(form, make_step(x, False), e[1]),
    "publish-momentum": lambda form, x, e: published_step(
        form, make_step(x, True), e[1]
    ),
    "push": lambda form, x, e: push(form, x, e, False),
    "push-momentum": lambda form, x, e: push(form, x, e, True),
    "push-without-step": lambda form, x, e: push_share(
        form, x[0], PushedShare(e[0], e[1], 0.7, 0.5), x[3]
    ),
}


@np.errstate(all="ignore")
def compute(operate, values, path):
    """Return the bits of all vectors after an operation on misaligned copies."""
    with using_path(path):
        vectors = [at_offset(x, x.itemsize) for x in values]
        encoded = [at_offset(encoded_like(x), 4) for x in values]
        form = SixteenBitFormat("bfloat16", vectors[0])
        for x, out in zip(vectors, encoded, strict=True):
            form.encode(x, out)
        operate(form, vectors, encoded)
    decoded = [(x.view(np.uint16).astype(np.uint32) << 16).view("f") for x in encoded]
    return [bits(x) for x in (*vectors, *decoded)]


@pytest.mark.skipif(not COMPILED_PATHS, reason="no C extension")
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("name", OPERATIONS)
def test_every_instruction_set_gives_the_bits_of_numpy(name, dtype):
    rng = np.random.default_rng(0)
    for size in SIZES:
        values = [awkward_values(rng, size, dtype) for _ in range(4)]
        expected = compute(OPERATIONS[name], values, compiled.NUMPY)
        for path in COMPILED_PATHS:
            assert compute(OPERATIONS[name], values, path) == expected, (size, path)
