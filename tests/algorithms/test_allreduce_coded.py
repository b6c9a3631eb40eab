"""Compression codecs, and AllReduce-SGD with compression and error feedback."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import BLOCK_BYTES, Array
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.codecs import (
    CODECS,
    CodecName,
    allocate_encoded,
    compressed_fraction,
)
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import RankRecord, run_rank
from tests.support.worlds import Ranks

SHARE = 0.1
LONG = BLOCK_BYTES // 4 + 13  # elements: more than one block, and not a multiple of 8

every = pytest.mark.parametrize("name", CODECS)


def round_trip(name: CodecName, values: Array, turn: int = 0) -> Array:
    codec = CODECS[name](values, SHARE)
    coded, out = allocate_encoded(codec, values), np.full_like(values, np.nan)
    codec.encode(values, coded, turn)
    codec.decode(coded, out, turn)
    return out


def random_vector(size: int, dtype: Any = np.float32) -> Array:
    return np.random.default_rng(size).standard_normal(size).astype(dtype)


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("size", [0, 1, 2, 7, 1000, LONG])
@every
def test_codec_never_increases_norm(name: CodecName, size: int, dtype: Any) -> None:
    """Error feedback relies on ||C(x) - x||^2 <= (1 - delta) ||x||^2."""
    x = random_vector(size, dtype)
    lost = x - round_trip(name, x)
    assert lost @ lost <= x @ x * (1 + 1e-6)
    zero = np.zeros_like(x)
    np.testing.assert_array_equal(round_trip(name, zero), zero)


@pytest.mark.parametrize(
    ("name", "digits"), [("whole", 0.0), ("half", 2**-11), ("bfloat16", 2**-8)]
)
def test_sixteen_bit_codecs_have_expected_precision(
    name: CodecName, digits: float
) -> None:
    x = random_vector(LONG)
    np.testing.assert_allclose(round_trip(name, x), x, rtol=digits, atol=1e-7)


def test_sign_preserves_mean_absolute_value() -> None:
    x = random_vector(LONG)
    np.testing.assert_allclose(
        round_trip("sign", x), np.sign(x) * np.abs(x).mean(), rtol=1e-5
    )


def test_the_top_are_the_largest_where_they_were() -> None:
    x = random_vector(LONG)
    kept = round_trip("top", x)
    largest = np.argsort(-np.abs(x))[: round(SHARE * LONG)]
    expected = np.zeros_like(x)
    expected[largest] = x[largest]
    np.testing.assert_array_equal(kept, expected)
    same = round_trip("top", np.ones(100, np.float32))
    assert same.sum() == 10, "no more than asked for, though all are as large"


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_topk_keeps_largest_elements_despite_ties(dtype: Any) -> None:
    """Zeros that tie at the top-k threshold must not displace later large entries."""
    x = np.zeros(LONG, dtype)
    x[[5, LONG // 2, -1]] = 1.0, -3.0, np.inf
    np.testing.assert_array_equal(round_trip("top", x), x)
    x[-2] = np.nan
    np.testing.assert_array_equal(round_trip("top", x), x)


@pytest.mark.parametrize("zeros", [0.0, 0.5, 0.89, 0.95, 1.0])
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_topk_prefers_first_of_equal_elements(dtype: Any, zeros: float) -> None:
    x = np.round(4 * random_vector(LONG)).astype(dtype)
    x[np.random.default_rng(1).random(LONG) < zeros] = 0.0
    largest = np.argsort(-np.abs(x), kind="stable")[: round(SHARE * LONG)]
    expected = np.zeros_like(x)
    expected[largest] = x[largest]
    np.testing.assert_array_equal(round_trip("top", x), expected)


def test_topk_rejects_indices_beyond_int32() -> None:
    huge = np.broadcast_to(np.float32(0), 2**31)
    with pytest.raises(ConfigError, match=r"32-bit indices .* 2,147,483,648 elements"):
        CODECS["top"](huge, SHARE)


def test_stride_covers_every_element_in_turn() -> None:
    x = random_vector(1003)
    turns = [round_trip("stride", x, turn) for turn in range(10)]
    assert all(np.count_nonzero(turn) in (100, 101) for turn in turns)
    np.testing.assert_array_equal(np.sum(turns, axis=0), x)


def test_encoded_size_matches_declared_fraction() -> None:
    shares = {name: compressed_fraction(name, SHARE) for name in CODECS}
    expected = {
        "whole": 1.0,
        "bfloat16": 0.5,
        "half": 0.5,
        "sign": 1 / 32,
        "top": 2 * SHARE,
        "stride": SHARE,
    }
    assert shares == pytest.approx(expected, rel=0.01)


# --- AllReduce-SGD with compression


def run(
    world: Any, size: int, kind: str, steps: int = 9, **more: Any
) -> list[RankRecord]:
    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, steps=steps, **more)

    return world.together(size, work)


@pytest.mark.parametrize("size", [1, 2, 3, 5, 8])
def test_uncompressed_matches_allreduce_bit_for_bit(size: int) -> None:
    ours = World(size).run(
        lambda fabric: run_rank(fabric, "allreduce-coded", settings={"codec": "whole"})
    )
    theirs = World(size).run(lambda fabric: run_rank(fabric, "allreduce"))
    for one, other in zip(ours, theirs, strict=True):
        np.testing.assert_array_equal(one.models, other.models)


@every
def test_model_reflects_all_gradients_except_residuals(
    world: Ranks, size: int, name: CodecName
) -> None:
    """x_T = x_0 - lr (sum of mean gradients - mean e_i - e)."""
    settings = {"codec": name, "share": 0.3}
    records = run(world, size, "allreduce-coded", settings=settings)
    spent = np.mean([w.gradient_sum for w in records], axis=0)
    kept = [w.state.arrays for w in records if w.state.arrays.get("lost") is not None]
    if size > 1:
        spent = spent - np.mean([arrays["lost"] for arrays in kept], axis=0)
        spent -= np.concatenate([arrays["lost of mean"] for arrays in kept])
    for w in records:
        np.testing.assert_array_equal(w.models, records[0].models)
        # rounding error of a few sums of gradients of order one
        expected = w.models[0] - 0.1 * spent
        np.testing.assert_allclose(w.models[-1], expected, rtol=0, atol=1e-13)


def distance_from_optimum(feedback: bool) -> float:
    """Return the distance from the optimum with top-k on heterogeneous quadratics."""

    def slope(rank: int, step: int, x: Array) -> Array:
        return 0.5 * (x - 3 * np.cos(np.arange(x.size) + 2 * rank))

    settings = {"codec": "top", "share": 0.15, "feedback": feedback}
    more: dict[str, Any] = {"slope": slope, "optimizer": OptimizerSpec(lr=0.02)}

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(
            fabric,
            "allreduce-coded",
            steps=1500,
            compute=0.0,
            settings=settings,
            **more,
        )

    final = World(3).run(work)[0].final
    centers = [3 * np.cos(np.arange(final.size) + 2 * rank) for rank in range(3)]
    return float(np.abs(final - np.mean(centers, axis=0)).max())


@pytest.mark.slow
def test_error_feedback_makes_topk_converge() -> None:
    assert distance_from_optimum(feedback=True) < 0.1
    assert distance_from_optimum(feedback=False) > 0.5
