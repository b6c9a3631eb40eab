"""Servers that wait for a subset of gradients: the first ones, or one per worker."""

from itertools import combinations
from typing import Any

import numpy as np
import pytest
from numpy.typing import NDArray

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import RankRecord, run_rank

SLOW = SlowdownSpec("constant", ranks=(0,), factor=4.0)
LR = 0.1


def run(
    kind: str, workers: int = 4, servers: int = 1, **options: Any
) -> list[RankRecord]:
    """Run the workers (the first is a straggler) and the servers (the last ranks)."""
    settings = {"servers": servers, **options.pop("settings", {})}
    options = {"compute": 0.01, "slowdown": SLOW, "steps": 24, **options}

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, settings=settings, **options)

    return World(workers + servers, AdversarialNetwork(jitter=0.3)).run(work)


def model_changed(server: RankRecord) -> NDArray[np.bool_]:
    """Return, for each message that a server received, whether the model changed."""
    moved: NDArray[np.bool_] = np.abs(np.diff(server.models, axis=0)).max(axis=1) > 0
    return moved


@pytest.mark.parametrize("workers", [1, 2, 3, 4, 5, 8])
@pytest.mark.parametrize("servers", [1, 2])
def test_zero_backups_match_ssgd(workers: int, servers: int) -> None:
    optimizer = OptimizerSpec(lr=0.2, momentum=0.9)
    options: dict[str, Any] = {"steps": 9, "optimizer": optimizer}
    actual = run("ssgd-backup", workers, servers, settings={"backups": 0}, **options)
    reference = run("ssgd", workers, servers, **options)
    for one, other in zip(actual[:workers], reference[:workers], strict=True):
        # gradients are added up in the order of arrival: rounding error of nine steps
        np.testing.assert_allclose(one.models, other.models, rtol=0, atol=1e-13)
        assert not one.column("staleness").any()


@pytest.mark.parametrize("backups", [1, 2, 3])
def test_backup_step_averages_first_gradients_of_distinct_workers(
    backups: int,
) -> None:
    *workers, server = run("ssgd-backup", settings={"backups": backups})
    steps = np.flatnonzero(model_changed(server))[:10]  # no worker has finished yet
    assert len(steps) == 10
    for step in steps:
        before, after = server.models[step], server.models[step + 1]
        taken = [
            [
                g
                for x, g in zip(record.models, record.gradients, strict=False)
                if (x == before).all()
            ]
            for record in workers
        ]
        assert max(map(len, taken)) == 1
        gradients = [g for [g] in filter(None, taken)]
        means = [np.mean(some, axis=0) for some in combinations(gradients, 4 - backups)]
        away = min(np.abs((before - after) / LR - mean).max() for mean in means)
        assert away < 1e-12


def test_backup_workers_wait_for_all_but_slowest() -> None:
    def taken(backups: int) -> list[int]:
        settings, budget = {"backups": backups}, BudgetSpec(seconds=1.0)
        records = run("ssgd-backup", settings=settings, budget=budget)
        return [len(record.gradients) for record in records[:-1]]

    assert taken(1) == pytest.approx([25, 100, 100, 100], abs=2)
    assert taken(0) == pytest.approx([25] * 4, abs=2)


@pytest.mark.parametrize("kind", ["rennala", "malenia", "ssgd-backup"])
def test_applied_gradients_are_never_stale(kind: str) -> None:
    settings = {} if kind == "ssgd-backup" else {"restart": False}
    *workers, server = run(kind, settings=settings)
    dropped = server.column("dropped")
    stale = np.concatenate([record.column("staleness") for record in workers])
    computed = sum(len(record.gradients) for record in workers)
    assert len(dropped) == computed
    assert 0 < dropped.sum() == (stale > 0).sum() < computed
    assert not dropped[model_changed(server)].any()


@pytest.mark.slow
def test_only_malenia_converges_with_non_iid_data_and_unequal_speeds() -> None:
    """Solve sum_i g_i(x) = 0 with different curvatures and centers, and a straggler."""
    curvatures = np.array([0.9, 0.3, 0.5, 0.7])
    centers = np.array([np.cos(np.arange(7) + rank) for rank in range(4)])
    optimum = curvatures @ centers / curvatures.sum()

    def away(kind: str) -> float:
        server = run(
            kind,
            slope=lambda rank, step, x: curvatures[rank] * (x - centers[rank]),
            optimizer=OptimizerSpec(lr=0.8),
            budget=BudgetSpec(seconds=2.0),
        )[-1]
        return float(np.abs(server.final - optimum).max())

    # 50 straggler gradients give 50 updates, leaving 0.52**50 of the error
    assert away("malenia") < 1e-13
    assert away("rennala") > 0.05
    assert away("ssgd-backup") > 0.05
