"""DSGT and quasi-global momentum: their recursions and fixed points."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import RankRecord, initial_model, run_rank
from tests.support.worlds import Ranks

LR = 0.1

RING, PAIRS = "ring", "one-peer-random:5"


def run(world: Ranks, size: int, kind: str, **settings: Any) -> tuple[Array, Array]:
    """Return models and gradients, shapes (steps + 1 and steps, ranks, dim)."""

    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(fabric.rank)
        return run_rank(fabric, kind, steps=12, start=start, settings=settings)

    records = world.together(size, work)
    models = np.array([w.models for w in records]).swapaxes(0, 1)
    return models, np.array([w.gradients for w in records]).swapaxes(0, 1)


@pytest.mark.parametrize("graph", [RING, PAIRS])
def test_dsgt_follows_matrix_recursion(world: Ranks, size: int, graph: str) -> None:
    """Y <- W Y + G - G_previous, X <- W (X - lr Y); Y and G have the same sum."""
    models, gradients = run(world, size, "dsgt", graph=graph)
    near = graphs.make(graph, size)
    x, y, last = models[0], np.zeros_like(models[0]), np.zeros_like(models[0])
    for step, g in enumerate(gradients):
        y, last = y + g - last, g
        np.testing.assert_allclose(y.sum(axis=0), g.sum(axis=0), rtol=0, atol=1e-13)
        x, y = near.weights(step) @ (x - LR * y), near.weights(step) @ y
        # rounding error of a dozen steps on models of order one
        np.testing.assert_allclose(models[step + 1], x, rtol=0, atol=1e-13)


@pytest.mark.parametrize("graph", [RING, PAIRS])
def test_quasi_global_momentum_follows_its_recursion(
    world: Ranks, size: int, graph: str
) -> None:
    mu = 0.8
    models, gradients = run(world, size, "qgm", graph=graph, mu=mu)
    near = graphs.make(graph, size)
    x, m = models[0], np.zeros_like(models[0])
    for step, g in enumerate(gradients):
        after = near.weights(step) @ (x - LR * (g + mu * m))
        x, m = after, mu * m + (1 - mu) * (x - after) / LR
        # rounding error, which each step divides by the learning rate
        np.testing.assert_allclose(models[step + 1], x, rtol=0, atol=1e-12)


@pytest.mark.parametrize("decay", [0.0, 0.05])
def test_quasi_global_nesterov_momentum_follows_its_recursion(
    world: Ranks, size: int, decay: float
) -> None:
    mu = 0.8

    def work(fabric):
        return run_rank(
            fabric,
            "qgm",
            steps=12,
            start=initial_model(fabric.rank),
            optimizer=OptimizerSpec(lr=LR, weight_decay=decay),
            settings={"mu": mu, "nesterov": True},
        )

    records = world.together(size, work)
    weights = graphs.make(RING, size).weights()
    x = np.array([w.models[0] for w in records])
    m = np.zeros_like(x)
    for step in range(12):
        g = np.array([w.gradients[step] for w in records]) + decay * x
        after = weights @ (x - LR * (g + mu * (g + mu * m)))
        x, m = after, mu * m + (1 - mu) * (x - after) / LR
        models = [w.models[step + 1] for w in records]
        np.testing.assert_allclose(models, x, rtol=0, atol=1e-12)


def test_qgm_without_momentum_matches_adapt_then_combine(
    world: Ranks, size: int
) -> None:
    actual, _ = run(world, size, "qgm", mu=0.0)
    reference, _ = run(world, size, "dpsgd-atc")
    np.testing.assert_array_equal(actual, reference)


def final_models(kind: str, size: int = 5) -> tuple[Array, Array]:
    """Return the final models and the optimum, on quadratics of unequal curvature."""
    curvatures = np.linspace(0.3, 0.9, size)
    centers = np.array([np.cos(np.arange(7) + rank) for rank in range(size)])

    def slope(rank: int, step: int, x: Array) -> Array:
        return curvatures[rank] * (x - centers[rank])

    def work(fabric: Fabric) -> RankRecord:
        rate = OptimizerSpec(lr=LR)
        return run_rank(
            fabric, kind, slope=slope, steps=900, compute=0.0, optimizer=rate
        )

    models = np.array([w.final for w in World(size).run(work)])
    return models, (curvatures @ centers) / curvatures.sum()


@pytest.mark.slow
def test_dsgt_converges_where_dpsgd_is_biased() -> None:
    """D-PSGD settles at sum_i g_i(x_i) = 0, with each x_i biased toward its shard."""
    tracked, optimum = final_models("dsgt")
    assert np.abs(tracked - optimum).max() < 1e-12
    followed, _ = final_models("dpsgd-atc")
    assert np.abs(followed - optimum).max() > 0.01
    assert np.abs(followed.mean(axis=0) - optimum).max() > 0.001
