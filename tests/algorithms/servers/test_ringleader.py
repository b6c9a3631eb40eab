"""Ringleader ASGD: one update per worker and round, from all workers' gradients."""

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import RankRecord, run_rank

SLOW = SlowdownSpec("constant", ranks=(0,), factor=5.0)


def run(kind: str, workers: int, **options: Any) -> list[RankRecord]:
    """Run the workers (the first is a straggler) and the server (the last rank)."""

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, compute=0.01, slowdown=SLOW, **options)

    return World(workers + 1, AdversarialNetwork(jitter=0.3)).run(work)


def worker_contributions(n: int, mark: Callable[[int, Array], float]) -> Array:
    """Return the mean marker value of every worker's gradients in each update.

    Each worker writes ``mark(step, x)`` to its own element of the gradient. Element 0
    of the model counts updates: all gradients are -1 there, and the step size is one.
    """

    def slope(rank: int, step: int, x: Array) -> Array:
        return np.array([-1.0, *mark(step, x) * (np.arange(n) == rank)])

    options: dict[str, Any] = {
        "optimizer": OptimizerSpec(lr=n),
        "start": np.zeros(n + 1),
    }
    options |= {"budget": BudgetSpec(seconds=1.0), "variation": 0.5}
    server = run("ringleader", n, slope=slope, **options)[-1]
    steps = -np.diff(server.models, axis=0)
    moved = steps[steps[:, 0] != 0]
    np.testing.assert_allclose(moved[:, 0], -1, rtol=0, atol=1e-12)
    return np.asarray(n * moved[:, 1:])


@pytest.mark.parametrize("n", [1, 2, 3, 4, 5, 8])
def test_updates_use_no_gradient_older_than_two_rounds(n: int) -> None:
    read = worker_contributions(n, lambda step, x: x[0])
    ages = np.arange(len(read))[:, None] - read
    assert len(ages) >= 5 * n
    assert ages.min() > -1e-9
    assert n - 1 <= ages.max() + 1e-9 <= 2 * n - 2 + 2e-9


@pytest.mark.parametrize("n", [2, 3, 4, 5, 8])
def test_each_worker_triggers_one_update_per_round(n: int) -> None:
    """A round's first update uses the whole table; each later one adds one gradient."""
    numbers = worker_contributions(n, lambda step, x: step)
    rounds = numbers[: len(numbers) // n * n].reshape(-1, n, n)
    renewed = np.abs(np.diff(rounds, axis=1)) > 1e-9
    assert len(rounds) >= 5
    assert (renewed.sum(axis=2) == 1).all()  # one worker is refreshed per update
    assert (renewed.sum(axis=1) <= 1).all()  # each worker at most once per round


@pytest.mark.slow
def test_converges_with_non_iid_data_and_unequal_speeds() -> None:
    """Solve sum_i g_i(x) = 0 with different curvatures and centers, and a straggler."""
    curvatures = np.array([0.9, 0.3, 0.5, 0.7])
    centers = np.array([np.cos(np.arange(7) + rank) for rank in range(4)])
    optimum = curvatures @ centers / curvatures.sum()

    def away(kind: str) -> float:
        server = run(
            kind,
            4,
            slope=lambda rank, step, x: curvatures[rank] * (x - centers[rank]),
            optimizer=OptimizerSpec(lr=0.8),
            budget=BudgetSpec(seconds=2.0),
        )[-1]
        return float(np.abs(server.final - optimum).max())

    # 40 straggler gradients are at least 20 rounds, leaving 0.52**20 of the error
    assert away("ringleader") < 1e-5
    assert away("asgd") > 0.05
