"""Quantized push-sum: the recursion, and invariants that hold for every codec.

The star and the epidemic graph are irregular, so they need the push-sum weights. The
epidemic and one-peer graphs are time-varying.
"""

from typing import Any, get_args

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.algorithms.compressed.sgp_compressed import Codec
from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import (
    GradientFunction,
    RankRecord,
    initial_model,
    quadratic_gradient,
    run_rank,
    zero_gradient,
)
from tests.algorithms.compressed.test_choco import DENSITY, decoded_rows
from tests.support.worlds import Ranks

LR, STEPS = 0.1, 9

for_each_codec = pytest.mark.parametrize("codec", get_args(Codec))
for_each_graph = pytest.mark.parametrize(
    "graph", ["star", "epidemic", "one-peer-exponential"]
)


def run(
    world: Ranks,
    size: int,
    kind: str = "sgp-compressed",
    steps: int = STEPS,
    **settings: Any,
) -> list[RankRecord]:
    """Run the algorithm from different initial models."""

    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(fabric.rank)
        return run_rank(fabric, kind, steps=steps, start=start, settings=settings)

    return world.together(size, work)


@for_each_codec
@for_each_graph
@pytest.mark.slow
def test_models_follow_the_recursion(
    world: Ranks, size: int, codec: Codec, graph: str
) -> None:
    """Q = C(X - Xh); Xh <- Xh + Q; X <- X + gamma (P - I) Xh; w alike; Z = X / w."""
    gamma = 0.4
    records = run(world, size, codec=codec, density=DENSITY, gamma=gamma, graph=graph)
    edges = graphs.make(graph, size)
    x, w = np.array([each.models[0] for each in records]), np.ones(size)
    known = np.zeros((edges.period, *x.shape))
    for step in range(STEPS):
        x = x - LR * np.array([each.gradients[step] for each in records])
        turn, phase = divmod(step, edges.period)
        lazy = gamma * (edges.shares(phase) - np.eye(size))
        known[phase] += decoded_rows(codec, x - known[phase], turn)
        x, w = x + lazy @ known[phase], w + lazy @ w
        # rounding error of a dozen steps on models of order one
        models = [each.models[step + 1] for each in records]
        np.testing.assert_allclose(models, x / w[:, None], rtol=0, atol=1e-13)


@for_each_codec
def test_sender_and_receiver_keep_same_estimate(
    world: Ranks, size: int, codec: Codec
) -> None:
    """So only gradients change the sum of the numerators, and weights sum to n."""
    records = run(world, size, codec=codec, density=DENSITY, graph="star")
    known = np.array([each.state.arrays["sent"] for each in records])
    around = [each.state.arrays["sent around"] for each in records]
    expected = graphs.make("star", size).shares() @ known
    np.testing.assert_allclose(around, expected, rtol=0, atol=1e-14)
    mass: Any = sum(each.state.arrays["mass"] for each in records)
    moved = mass[:-1] - sum(each.models[0] for each in records)
    spent: Any = sum(each.gradient_sum for each in records)
    np.testing.assert_allclose(moved, -LR * spent, rtol=0, atol=1e-13)
    np.testing.assert_allclose(mass[-1], size, rtol=0, atol=1e-13)


@for_each_graph
def test_uncompressed_matches_sgp(world: Ranks, size: int, graph: str) -> None:
    actual = run(world, size, codec="none", graph=graph)
    reference = run(world, size, "sgp", graph=graph)
    for one, other in zip(actual, reference, strict=True):
        # rounding error from summing differences instead of numerators
        np.testing.assert_allclose(one.models, other.models, rtol=0, atol=1e-14)


def final_models(codec: str, graph: str, slope: GradientFunction, steps: int) -> Array:
    """Return five workers' models after `steps` steps from different initial models."""
    settings = {"codec": codec, "density": DENSITY, "graph": graph}
    options: dict[str, Any] = {"compute": 0.0, "optimizer": OptimizerSpec(lr=0.05)}

    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(fabric.rank)
        return run_rank(
            fabric,
            "sgp-compressed",
            slope=slope,
            steps=steps,
            start=start,
            settings=settings,
            **options,
        )

    return np.array([each.final for each in World(5).run(work)])


@for_each_graph
@for_each_codec
@pytest.mark.slow
def test_models_converge_to_true_mean(codec: str, graph: str) -> None:
    mean = np.mean([initial_model(rank) for rank in range(5)], axis=0)
    away = final_models(codec, graph, zero_gradient, 800) - mean
    # slowest case: an edge is used every 16th step, and carries an element every third
    # use
    assert np.abs(away).max() < 1e-3


@for_each_codec
@pytest.mark.slow
def test_mean_model_is_optimal_on_non_iid_data(codec: str) -> None:
    """f_i = 1/4 ||x - c_i||^2: the optimum is the mean of the c_i, for any lr."""
    optimum = np.mean([np.cos(np.arange(7) + rank) for rank in range(5)], axis=0)
    missed = final_models(codec, "star", quadratic_gradient, 800).mean(axis=0) - optimum
    assert np.abs(missed).max() < 1e-6
