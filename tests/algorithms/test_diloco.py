"""DiLoCo, SlowMo and Streaming DiLoCo: the outer step, whole and in fragments."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.testing.harness import RankRecord, run_rank
from dsgd_bench.testing.ranks import RankBackend, VirtualRanks

PLAIN: dict[str, Any] = {"outer_lr": 1.0, "outer_momentum": 0.0}


def run(
    world: RankBackend, size: int, kind: str, steps: int = 13, **settings: Any
) -> Array:
    """Return the models of all ranks, shape (ranks, steps + 1, dim)."""

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, steps=steps, settings=settings)

    return np.array([record.models for record in world.together(size, work)])


def test_unit_outer_lr_matches_local_sgd(world: RankBackend, size: int) -> None:
    actual = run(world, size, "diloco", every=4, **PLAIN)
    reference = run(world, size, "localsgd", every=4)
    # z - mean(z - x) instead of mean(x): rounding error
    np.testing.assert_allclose(actual, reference, rtol=0, atol=1e-14)


def test_outer_step_every_step_matches_allreduce(world: RankBackend, size: int) -> None:
    actual = run(world, size, "diloco", every=1, **PLAIN)
    reference = run(world, size, "allreduce")
    np.testing.assert_allclose(actual, reference, rtol=0, atol=1e-14)


@pytest.mark.parametrize("nesterov", [False, True])
def test_outer_optimizer_matches_reference(
    world: RankBackend, size: int, nesterov: bool
) -> None:
    """Descend the mean pseudo-gradient; a published version had the wrong sign."""
    every, a, mu = 3, 0.7, 0.9
    settings: dict[str, Any] = {
        "outer_lr": a,
        "outer_momentum": mu,
        "nesterov": nesterov,
    }
    models = run(world, size, "diloco", every=every, **settings)

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(
            fabric, "diloco", steps=13, settings={"every": every, **settings}
        )

    gradients = np.array([record.gradients for record in world.together(size, work)])
    z = models[0, 0]
    u = np.zeros_like(z)
    for step in range(every, 13, every):
        taken = gradients[:, step - every : step].sum(axis=1)
        d = 0.1 * taken.mean(axis=0)  # lr times each worker's summed gradients
        u = mu * u + d
        z = z - a * (d + mu * u if nesterov else u)
        # rounding error of a dozen steps on models of order one
        np.testing.assert_allclose(models[:, step], np.array([z] * size), atol=1e-13)


def test_fragments_are_synchronized_in_turn(world: RankBackend, size: int) -> None:
    """Seven elements form fragments of 2, 2 and 3; one is averaged every two steps."""
    models = run(world, size, "diloco", every=6, fragments=3, **PLAIN)
    parts = {2: slice(0, 2), 4: slice(2, 4), 6: slice(4, 7)}
    for step in range(1, 13):
        due = parts.get((step - 1) % 6 + 1, slice(0, 0))
        apart = np.abs(models[:, step] - models[0, step]).max(axis=0)
        assert (apart[due] <= 1e-14).all()
        if size > 1:
            assert (np.delete(apart, range(7)[due]) > 1e-4).all()


def test_deferred_all_reduce_uses_values_from_its_start(
    world: RankBackend, size: int
) -> None:
    """Each worker adopts z from `tau` steps ago, minus the steps it has taken since."""
    models = run(world, size, "diloco", every=4, tau=2, **PLAIN)
    for rank in range(size):
        expected = models[:, 4].mean(axis=0)
        np.testing.assert_allclose(models[rank, 6], expected, rtol=0, atol=1e-14)
    if size > 1:
        assert np.ptp(models[:, 5], axis=0).max() > 1e-3


def test_workers_that_keep_local_model_never_agree() -> None:
    models = run(VirtualRanks(), 4, "diloco", every=2, alpha=1.0, **PLAIN)
    alone = run(VirtualRanks(), 4, "localsgd", every=10**6)
    np.testing.assert_allclose(models, alone, rtol=0, atol=1e-14)
