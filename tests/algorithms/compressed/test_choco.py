"""CHOCO-SGD: the recursion, consistent model estimates, and the range of gamma."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import CODECS, CodecName, allocate_encoded
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.testing.harness import (
    RankRecord,
    initial_model,
    run_rank,
    zero_gradient,
)
from tests.support.worlds import Ranks

LR, DENSITY, STEPS = 0.1, 0.3, 9

for_each_codec = pytest.mark.parametrize("codec", CODECS)


def run(
    world: Ranks, size: int, kind: str = "choco", **settings: Any
) -> list[RankRecord]:
    """Run the algorithm from different initial models."""

    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(fabric.rank)
        return run_rank(fabric, kind, steps=STEPS, start=start, settings=settings)

    return world.together(size, work)


def decoded_rows(codec: CodecName, rows: Array, turn: int) -> Array:
    """Return the rows as receivers decode them after compression."""
    out = np.empty_like(rows)
    for row, there in zip(rows, out, strict=True):
        coder = CODECS[codec](row, DENSITY)
        coded = allocate_encoded(coder, row)
        coder.encode(row, coded, turn)
        coder.decode(coded, there, turn)
    return out


@for_each_codec
def test_models_follow_paper_recursion(
    world: Ranks, size: int, codec: CodecName
) -> None:
    """Q = C(X - Xh); Xh <- Xh + Q; X <- X + gamma (W - I) Xh."""
    gamma = 0.4
    records = run(world, size, codec=codec, density=DENSITY, gamma=gamma, graph="star")
    weights = graphs.make("star", size).weights()
    x = np.array([w.models[0] for w in records])
    known = np.zeros_like(x)
    for step in range(STEPS):
        x = x - LR * np.array([w.gradients[step] for w in records])
        known += decoded_rows(codec, x - known, step)
        x = x + gamma * (weights @ known - known)
        # rounding error of a dozen steps on models of order one
        models = [w.models[step + 1] for w in records]
        np.testing.assert_allclose(models, x, rtol=0, atol=1e-13)


@for_each_codec
def test_sender_and_receiver_keep_same_estimate(
    world: Ranks, size: int, codec: CodecName
) -> None:
    """s_i = sum_j w_ij xh_j, so sum_i x_i moves by exactly -lr sum_i g_i."""
    records = run(world, size, codec=codec, density=DENSITY)
    known = np.array([w.state.arrays["sent"] for w in records])
    around = [w.state.arrays["sent around"] for w in records]
    expected = graphs.make("ring", size).weights() @ known
    np.testing.assert_allclose(around, expected, rtol=0, atol=1e-14)
    moved: Any = sum(w.models[-1] - w.models[0] for w in records)
    spent: Any = sum(w.gradient_sum for w in records)
    np.testing.assert_allclose(moved, -LR * spent, rtol=0, atol=1e-13)


@pytest.mark.parametrize("graph", ["ring", "star"])
def test_uncompressed_matches_adapt_then_combine(
    world: Ranks, size: int, graph: str
) -> None:
    actual = run(world, size, codec="none", gamma=1.0, graph=graph)
    reference = run(world, size, "dpsgd-atc", graph=graph)
    for one, other in zip(actual, reference, strict=True):
        # rounding error from summing differences instead of models
        np.testing.assert_allclose(one.models, other.models, rtol=0, atol=1e-14)


def remaining_disagreement(**settings: Any) -> float:
    """Return the fraction of the initial disagreement that is left after 100 steps."""

    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(fabric.rank, 50)
        options: dict[str, Any] = {
            "slope": zero_gradient,
            "start": start,
            "compute": 0.0,
        }
        return run_rank(fabric, "choco", steps=100, settings=settings, **options)

    records = World(5).run(work)
    first, last = (np.array([w.models[k] for w in records]) for k in (0, -1))
    apart = [np.linalg.norm(x - first.mean(axis=0)) for x in (first, last)]
    return float(apart[1] / apart[0])


def test_reaches_consensus_unless_gamma_is_too_large() -> None:
    assert remaining_disagreement(codec="topk", density=0.1) < 0.1
    assert remaining_disagreement(codec="stride", density=0.1) < 0.1
    assert remaining_disagreement(codec="topk", density=0.1, gamma=1.0) > 1
