"""Compression codecs, and AllReduce-SGD with compression and error feedback."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import (
    CODECS,
    CodecName,
)
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import RankRecord, run_rank
from tests.support.worlds import Ranks

# --- AllReduce-SGD with compression


def run(
    world: Any, size: int, kind: str, steps: int = 9, **options: Any
) -> list[RankRecord]:
    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, steps=steps, **options)

    return world.together(size, work)


@pytest.mark.parametrize("size", [1, 2, 3, 5, 8])
def test_uncompressed_matches_allreduce_bit_for_bit(size: int) -> None:
    actual = World(size).run(
        lambda fabric: run_rank(
            fabric, "allreduce-compressed", settings={"codec": "none"}
        )
    )
    reference = World(size).run(lambda fabric: run_rank(fabric, "allreduce"))
    for one, other in zip(actual, reference, strict=True):
        np.testing.assert_array_equal(one.models, other.models)


@pytest.mark.parametrize("name", CODECS)
def test_model_reflects_all_gradients_except_residuals(
    world: Ranks, size: int, name: CodecName
) -> None:
    """x_T = x_0 - lr (sum of mean gradients - mean e_i - e)."""
    settings = {"codec": name, "density": 0.3}
    records = run(world, size, "allreduce-compressed", settings=settings)
    spent = np.mean([record.gradient_sum for record in records], axis=0)
    kept = [
        record.state.arrays
        for record in records
        if record.state.arrays.get("lost") is not None
    ]
    if size > 1:
        spent = spent - np.mean([arrays["lost"] for arrays in kept], axis=0)
        spent -= np.concatenate([arrays["lost of mean"] for arrays in kept])
    for record in records:
        np.testing.assert_array_equal(record.models, records[0].models)
        # rounding error of a few sums of gradients of order one
        expected = record.models[0] - 0.1 * spent
        np.testing.assert_allclose(record.models[-1], expected, rtol=0, atol=1e-13)


def distance_from_optimum(feedback: bool) -> float:
    """Return the distance from the optimum with top-k on heterogeneous quadratics."""

    def slope(rank: int, step: int, x: Array) -> Array:
        return 0.5 * (x - 3 * np.cos(np.arange(x.size) + 2 * rank))

    settings = {"codec": "topk", "density": 0.15, "feedback": feedback}
    options: dict[str, Any] = {"slope": slope, "optimizer": OptimizerSpec(lr=0.02)}

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(
            fabric,
            "allreduce-compressed",
            steps=1500,
            compute=0.0,
            settings=settings,
            **options,
        )

    final = World(3).run(work)[0].final
    centers = [3 * np.cos(np.arange(final.size) + 2 * rank) for rank in range(3)]
    return float(np.abs(final - np.mean(centers, axis=0)).max())


@pytest.mark.slow
def test_error_feedback_makes_topk_converge() -> None:
    assert distance_from_optimum(feedback=True) < 0.1
    assert distance_from_optimum(feedback=False) > 0.5


@pytest.mark.parametrize("name", CODECS)
def test_buckets_lose_nothing_and_keep_elementwise_results(
    world: Ranks, size: int, name: CodecName
) -> None:
    settings = {"codec": name, "density": 0.3}
    records = run(
        world, size, "allreduce-compressed", settings=settings | {"buckets": 3}
    )
    spent = np.mean([record.gradient_sum for record in records], axis=0)
    kept = [record.state.arrays for record in records]
    spent = spent - np.mean([arrays["lost"] for arrays in kept], axis=0)
    spent -= np.concatenate([arrays["lost of mean"] for arrays in kept])
    whole = run(world, size, "allreduce-compressed", settings=settings)[0]
    for record in records:
        np.testing.assert_array_equal(record.models, records[0].models)
        expected = record.models[0] - 0.1 * spent
        np.testing.assert_allclose(record.models[-1], expected, rtol=0, atol=1e-13)
        if name in ("none", "bfloat16", "fp16"):
            np.testing.assert_array_equal(record.models, whole.models)
