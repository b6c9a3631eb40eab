"""Overlap-Local-SGD: workers are pulled toward an average started H steps earlier."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.network import AdversarialNetwork
from dsgd_bench.testing.harness import RankRecord, run_rank
from dsgd_bench.testing.ranks import RankBackend

KIND = "overlap-localsgd"


def test_models_follow_paper_recursion(world: RankBackend, size: int) -> None:
    every, alpha, beta = 3, 0.6, 0.7
    settings = {"every": every, "alpha": alpha, "beta": beta}
    records = world.together(
        size, lambda fabric: run_rank(fabric, KIND, steps=13, settings=settings)
    )
    x = np.array([record.models[0] for record in records])
    z, v = x[0].copy(), np.zeros_like(x[0])
    sent = x.copy()  # averaged into the anchor one exchange later
    for step in range(1, 14):
        x = x - 0.1 * np.array([record.gradients[step - 1] for record in records])
        if step % every == 0:
            v = beta * v + (sent.mean(axis=0) - z)
            z = z + v
            x = x - alpha * (x - z)
            sent = x.copy()
        # rounding error of a dozen steps on models of order one
        np.testing.assert_allclose(
            [record.models[step] for record in records], x, atol=1e-13
        )


@pytest.mark.parametrize(("alpha", "beta"), [(0.6, 0.0), (0.6, 0.7), (0.2, 0.7)])
def test_anchor_pullback_shortens_steps(alpha: float, beta: float) -> None:
    """With constant gradients the mean moves by lr (1 - alpha) / (1 - alpha beta)."""
    every, steps = 2, 200

    def slope(rank: int, _step: int, x: Array) -> Array:
        return np.full_like(x, 1.0 + rank)  # the mean over three ranks is 2

    def work(fabric: Fabric) -> RankRecord:
        settings = {"every": every, "alpha": alpha, "beta": beta}
        return run_rank(fabric, KIND, slope=slope, steps=steps, settings=settings)

    models = np.array([record.models for record in World(3).run(work)])
    moved = models[:, steps - every].mean(axis=0) - models[:, steps].mean(axis=0)
    expected = 0.1 * 2 * every * (1 - alpha) / (1 - alpha * beta)
    np.testing.assert_allclose(moved, expected, rtol=1e-9)
    # workers stay close although their gradients differ
    assert np.ptp(models[:, steps], axis=0).max() < 0.1 * 2 * every / alpha


def test_all_reduce_is_hidden_by_local_steps() -> None:
    def seconds(kind: str) -> float:
        def work(fabric: Fabric) -> float:
            options: dict[str, Any] = {"compute": 0.01, "settings": {"every": 4}}
            rows = run_rank(fabric, kind, steps=40, **options)
            return float(rows.column("duration").sum())

        return max(World(4, AdversarialNetwork(latency=0.035)).run(work))

    assert seconds(KIND) == pytest.approx(0.4, rel=0.01)
    assert seconds("localsgd") == pytest.approx(0.75, rel=0.01)
