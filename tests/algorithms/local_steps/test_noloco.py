"""NoLoCo: pairwise outer steps that conserve the mean and drive consensus."""

from typing import Any

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.graphs import make
from dsgd_bench.testing.harness import RankRecord, run_rank
from dsgd_bench.testing.ranks import RankBackend


def run(world: RankBackend, size: int, kind: str, **settings: Any) -> list[RankRecord]:
    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, steps=13, settings=settings)

    return list(world.together(size, work))


def models(result: list[RankRecord]) -> Array:
    """Return the models of all ranks, shape (ranks, steps + 1, dim)."""
    return np.array([w.models for w in result])


def test_outer_steps_follow_paper_rule(world: RankBackend, size: int) -> None:
    every, a, mu = 2, 0.7, 0.5
    result = run(world, size, "noloco", every=every, outer_lr=a, outer_momentum=mu)
    graph = make("one-peer-random", size)
    x = models(result)[:, 0]
    z, u = x.copy(), np.zeros_like(x)
    for step in range(1, 14):
        x = x - 0.1 * np.array([w.gradients[step - 1] for w in result])
        if step % every == 0:
            phase = step // every - 1
            rows = [graph.weights_of(rank, phase) for rank in range(size)]
            met = np.array([sum(w * x[j] for j, w in row.items()) for row in rows])
            u = mu * u + (z - met)
            z = z - a * u
            x = z.copy()
        # rounding error of a dozen steps on models of order one
        np.testing.assert_allclose(models(result)[:, step], x, rtol=0, atol=1e-13)


def test_complete_graph_matches_diloco(world: RankBackend, size: int) -> None:
    same: dict[str, Any] = {"every": 3, "outer_lr": 0.7, "outer_momentum": 0.5}
    actual = models(run(world, size, "noloco", graph="complete", **same))
    reference = models(run(world, size, "diloco", nesterov=False, **same))
    np.testing.assert_allclose(actual, reference, rtol=0, atol=1e-13)


def test_mean_matches_diloco_and_outer_models_stay_close() -> None:
    """Workers' gradients differ, so outer models would diverge without the pull."""

    def slope(rank: int, _step: int, x: Array) -> Array:
        return np.full_like(x, float(rank))

    def final(kind: str, steps: int, **options: Any) -> Array:
        settings = {"every": 2, "outer_lr": 0.7, "outer_momentum": 0.5, **options}

        def work(fabric: Fabric) -> Array:
            return run_rank(
                fabric, kind, slope=slope, steps=steps, settings=settings
            ).final

        return np.array(World(5).run(work))

    few, many = (final("noloco", steps) for steps in (80, 400))
    diloco = final("diloco", 400, nesterov=False)
    np.testing.assert_allclose(many.mean(axis=0), diloco.mean(axis=0), rtol=1e-12)
    assert np.ptp(many, axis=0).max() < 2 * np.ptp(few, axis=0).max()


def test_resume_continues_with_next_pairing() -> None:
    def work(fabric: Fabric) -> tuple[Array, Array]:
        settings = {"every": 2}
        whole = run_rank(fabric, "noloco", steps=12, settings=settings)
        first = run_rank(fabric, "noloco", steps=6, settings=settings)
        rest = run_rank(fabric, "noloco", steps=12, settings=settings, before=first)
        return whole.final, rest.final

    for whole, resumed in World(5).run(work):
        np.testing.assert_array_equal(resumed, whole)
