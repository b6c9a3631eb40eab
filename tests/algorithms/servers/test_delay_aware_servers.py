"""Delay-aware servers: Ringmaster drops stale gradients, others scale them down."""

from itertools import combinations, pairwise
from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.testing.harness import RankRecord, run_rank

SLOW = SlowdownSpec("constant", ranks=(0,), factor=7.0)


def run(kind: str, steps: int = 30, **settings: Any) -> list[RankRecord]:
    """Run four workers, one of them a straggler, and a server (the last rank)."""

    def work(fabric: Fabric) -> RankRecord:
        options: dict[str, Any] = {"compute": 0.01, "slowdown": SLOW, "steps": steps}
        return run_rank(fabric, kind, settings=settings, **options)

    return World(5, AdversarialNetwork(jitter=0.3)).run(work)


def models(records: list[RankRecord]) -> Array:
    return np.array(records[-1].models)


@pytest.mark.parametrize(
    ("kind", "settings"),
    [("ringmaster", {"limit": 10**9}), ("asgd-adaptive", {"allowed": 1e9})],
)
def test_unlimited_delay_matches_asgd(kind: str, settings: dict[str, Any]) -> None:
    np.testing.assert_array_equal(models(run(kind, **settings)), models(run("asgd")))


@pytest.mark.parametrize("limit", [1, 2, 5, 9])
def test_ringmaster_applies_only_gradients_below_delay_limit(limit: int) -> None:
    records = run("ringmaster", limit=limit)
    dropped = records[-1].column("dropped")
    moved = np.abs(np.diff(models(records), axis=0)).max(axis=1) > 0
    np.testing.assert_array_equal(moved, dropped == 0)
    computed = sum(len(record.gradients) for record in records[:-1])
    assert moved.sum() + dropped.sum() == len(dropped) == computed
    assert 0 < dropped.sum() < computed
    delays = np.concatenate([record.column("staleness") for record in records[:-1]])
    assert (delays < limit).sum() == moved.sum()


def test_ringmaster_limit_one_applies_only_fresh_gradients() -> None:
    """The first gradient to arrive updates the model, making all others stale."""
    records = run("ringmaster", limit=1)
    seen = models(records)
    for before, after in pairwise(seen):
        if (after != before).any():
            step = (before - after) * 4 / 0.1  # lr is divided among four workers
            taken = [
                np.abs(step - g).max()
                for record in records[:-1]
                for x, g in zip(record.models, record.gradients, strict=False)
                if (x == before).all()
            ]
            assert min(taken) < 1e-12


@pytest.mark.parametrize("batch", [1, 3, 4, 6])
def test_rennala_applies_means_of_fresh_gradients(batch: int) -> None:
    """The server never waits for a straggler and drops its stale gradients."""
    records = run("rennala", batch=batch, restart=False)
    seen, dropped = models(records), records[-1].column("dropped")
    moved = np.abs(np.diff(seen, axis=0)).max(axis=1) > 0
    counted = np.cumsum(dropped == 0)
    np.testing.assert_array_equal(moved, (dropped == 0) & (counted % batch == 0))
    assert 0 < dropped.sum() < len(dropped)
    taken = [
        (x, g)
        for record in records[:-1]
        for x, g in zip(record.models, record.gradients, strict=False)
    ]
    first = int(np.flatnonzero(moved)[0])
    there = [g for x, g in taken if (x == seen[first]).all()]
    step = (seen[first] - seen[first + 1]) / 0.1  # a mean gets the full lr
    means = [np.mean(some, axis=0) for some in combinations(there, batch)]
    assert min(np.abs(mean - step).max() for mean in means) < 1e-12


def test_adaptive_asgd_scales_down_stale_gradients() -> None:
    """The scale is n / max(n, delay); a 7x straggler is about 20 updates late."""
    records = run("asgd-adaptive")
    steps = np.diff(models(records), axis=0)
    slow, quick = records[0], records[1]
    assert slow.column("staleness").max() > 12
    lengths = np.linalg.norm(steps, axis=1)
    assert quick.column("staleness").max() <= 6
    late = min(np.linalg.norm(g) for g in slow.gradients) * 0.1 / 4
    assert lengths.min() < 0.5 * late
