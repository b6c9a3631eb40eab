"""Fixed points on quadratics: the effect of worker speed and curvature.

Worker i has f_i(x) = a_i / 2 ||x - c_i||^2 and exact gradients; the dimension is 7.
"""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import (
    GradientFunction,
    RankRecord,
    initial_model,
    quadratic_gradient,
    run_rank,
)

WORKERS = 4

AVERAGING = [
    name
    for name, algorithm in ALGORITHMS.items()
    if algorithm.traits >= {"asynchronous", "mean-preserving"}
    and not algorithm.keeps_step
    and algorithm.traits & {"center", "consensus", "eventually-identical"}
]
"""Asynchronous algorithms whose mean or center includes every gradient once.

Their models also stay close to each other, and a straggler blocks no other worker.
"""

IDENTICAL = [name for name, a in ALGORITHMS.items() if "identical" in a.traits]


def local_optima() -> Array:
    return np.array([np.cos(np.arange(7) + rank) for rank in range(WORKERS)])


def run_to_fixed_point(
    kind: str, slope: GradientFunction, lr: float, **options: Any
) -> tuple[Array, list[int]]:
    """Return the final center (or mean model) and the workers' step counts."""
    ranks = WORKERS + ("center" in ALGORITHMS[kind].traits)
    options["settings"] = ALGORITHMS[kind].checked_with  # its contracts hold with these
    options["optimizer"] = OptimizerSpec(lr=lr)

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, slope=slope, **options)

    records = World(ranks).run(work)
    workers = [record for record in records if not record.serves]
    served = [record.final for record in records if record.serves]
    final = (
        served[0] if served else np.mean([record.final for record in workers], axis=0)
    )
    return final, [len(record.rows) for record in workers]


@pytest.mark.parametrize("kind", IDENTICAL)
@pytest.mark.slow
def test_gradient_averaging_is_exact_for_unequal_curvatures(kind: str) -> None:
    """A shared x solves sum_i g_i(x) = 0, so there is no O(lr) bias."""
    curvatures = np.array([0.3, 0.5, 0.7, 0.9])

    def slope(rank: int, step: int, x: Array) -> Array:
        return curvatures[rank] * (x - local_optima()[rank])

    final, _ = run_to_fixed_point(kind, slope, 0.5, steps=200, compute=0.0)
    optimum = curvatures @ local_optima() / curvatures.sum()
    # 0.7**200 of the initial error remains, plus rounding error
    np.testing.assert_allclose(final, optimum, rtol=0, atol=1e-14)


@pytest.mark.parametrize("kind", AVERAGING)
@pytest.mark.slow
def test_asynchronous_straggler_is_weighted_by_its_speed(kind: str) -> None:
    """The fixed point solves sum_i r_i g_i = 0, with r_i in gradients per second.

    Synchronous algorithms weight all workers equally, so the test must distinguish the
    weighted mean of the centers from the unweighted one.
    """
    slow = SlowdownSpec("constant", ranks=(0,), factor=5.0)
    budget = BudgetSpec(seconds=1.2)
    final, steps = run_to_fixed_point(
        kind, quadratic_gradient, 0.05, budget=budget, slowdown=slow
    )
    rates = np.array(steps) / sum(steps)
    np.testing.assert_allclose(rates, np.array([1, 5, 5, 5]) / 16, rtol=0.05)
    weighted, plain = rates @ local_optima(), local_optima().mean(axis=0)
    apart = np.abs(weighted - plain).max()
    # lr a = 0.025: the models settle within that fraction of the distances (about one),
    # and each of the straggler's gradients causes a jump of that size
    assert np.abs(final - weighted).max() < 0.25 * apart


@pytest.mark.slow
def test_synchronous_straggler_has_equal_weight() -> None:
    slow = SlowdownSpec("constant", ranks=(0,), factor=5.0)
    final, _ = run_to_fixed_point(
        "allreduce", quadratic_gradient, 0.05, steps=1200, slowdown=slow
    )
    # 0.975**1200 = 6e-14 of the initial error remains
    np.testing.assert_allclose(final, local_optima().mean(axis=0), rtol=0, atol=1e-12)
    assert np.abs(final - initial_model(0)).max() > 0.1
