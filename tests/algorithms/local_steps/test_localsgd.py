"""Local SGD and post-local SGD: the averaging schedule and the local steps."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import RankRecord, initial_model, run_rank
from tests.support.worlds import Ranks


def test_averaging_every_step_matches_allreduce(world: Ranks, size: int) -> None:
    def work(fabric: Fabric) -> tuple[RankRecord, RankRecord]:
        actual = run_rank(fabric, "localsgd", steps=8, settings={"every": 1})
        return actual, run_rank(fabric, "allreduce", steps=8)

    for actual, reference in world.together(size, work):
        # rounding error from averaging models instead of gradients
        np.testing.assert_allclose(actual.models, reference.models, rtol=0, atol=1e-14)


def test_sparta_at_full_density_averages_every_step(world: Ranks, size: int) -> None:
    def work(fabric: Fabric) -> tuple[RankRecord, RankRecord]:
        actual = run_rank(fabric, "sparta", steps=8, settings={"density": 1.0})
        return actual, run_rank(fabric, "localsgd", steps=8, settings={"every": 1})

    for actual, reference in world.together(size, work):
        np.testing.assert_allclose(actual.models, reference.models, rtol=0, atol=1e-15)


def test_sparta_averages_every_element_in_turn(world: Ranks, size: int) -> None:
    records = world.together(
        size,
        lambda fabric: run_rank(fabric, "sparta", steps=9, settings={"density": 0.3}),
    )
    models = np.array([record.models for record in records])
    for step in range(1, 10):
        apart = np.abs(models[:, step] - models[0, step]).max(axis=0)
        equal = np.arange(7) % 3 == (step - 1) % 3
        assert (apart[equal] <= 1e-14).all()
        if size > 1:
            assert (apart[~equal] > 1e-4).all()


@pytest.mark.parametrize("every", [2, 3, 5])
def test_models_agree_after_averaging_and_are_independent_between(
    world: Ranks, size: int, every: int
) -> None:
    records = world.together(
        size,
        lambda fabric: run_rank(
            fabric, "localsgd", steps=11, settings={"every": every}
        ),
    )
    models = np.array([record.models for record in records])
    for step in range(12):
        apart = np.abs(models[:, step] - models[0, step]).max()
        if step % every == 0:
            # MPI may sum in a different order on each rank
            assert apart <= 1e-14
        elif size > 1:
            assert apart > 1e-3
    for record in records:
        # a step that is not averaged is plain SGD
        np.testing.assert_allclose(
            record.models[1],
            record.models[0] - 0.1 * record.gradients[0],
            rtol=0,
            atol=1e-15,
        )


def final_error(curvatures: Array, every: int, lr: float) -> float:
    """Return how far the mean is from the optimum, right after an averaging."""

    def slope(rank: int, step: int, x: Array) -> Array:
        return curvatures[rank] * (x - np.cos(np.arange(x.size) + rank))

    def work(fabric: Fabric) -> RankRecord:
        options: dict[str, Any] = {
            "optimizer": OptimizerSpec(lr=lr),
            "settings": {"every": every},
        }
        return run_rank(
            fabric, "localsgd", slope=slope, steps=900, compute=0.0, **options
        )

    final = World(len(curvatures)).run(work)[0].final
    centers = np.array([np.cos(np.arange(7) + r) for r in range(len(curvatures))])
    optimum = (curvatures[:, None] * centers).sum(axis=0) / curvatures.sum()
    return float(np.abs(final - optimum).max())


@pytest.mark.parametrize("every", [1, 3, 10])
@pytest.mark.slow
def test_exact_for_equal_curvatures_at_any_period(every: int) -> None:
    assert final_error(np.full(4, 0.5), every, 0.2) < 1e-13


@pytest.mark.slow
def test_bias_for_unequal_curvatures_grows_with_lr_and_period() -> None:
    """The bias is O(lr (H - 1)): zero for H = 1, and about halved by halving lr."""
    curvatures = np.array([0.3, 0.5, 0.7, 0.9])
    assert final_error(curvatures, 1, 0.1) < 1e-13
    coarse, fine = (final_error(curvatures, 5, lr) for lr in (0.1, 0.05))
    assert coarse > 1e-3
    assert 0.4 < fine / coarse < 0.6
    assert final_error(curvatures, 9, 0.05) > 1.5 * fine


def test_postlocal_switches_from_allreduce_to_local_sgd(
    world: Ranks, size: int
) -> None:
    """With 1024 samples and batch size 1, the switch comes after 4 steps."""

    def work(fabric: Fabric) -> tuple[RankRecord, RankRecord]:
        after = 4 * fabric.size / 1024
        budget = BudgetSpec(steps=10)
        actual = run_rank(
            fabric,
            "postlocal",
            budget=budget,
            settings={"after": after, "every": 3},
        )
        return actual, run_rank(fabric, "allreduce", budget=budget)

    results = world.together(size, work)
    for actual, reference in results:
        np.testing.assert_array_equal(actual.models[:5], reference.models[:5])
    models = np.array([actual.models for actual, _ in results])
    apart = np.abs(models - models[0]).max(axis=(0, 2))
    if size > 1:
        assert (apart[[5, 6, 8, 9]] > 1e-3).all()
    assert (apart[[0, 1, 2, 3, 4, 7, 10]] <= 1e-14).all()


def test_jitter_averages_out_over_local_steps() -> None:
    """Random slowdowns cost less time if ranks synchronize less often."""

    def seconds(every: int) -> float:
        slow = SlowdownSpec("transient", factor=5.0, probability=0.2)

        def work(fabric: Fabric) -> float:
            options: dict[str, Any] = {
                "slowdown": slow,
                "compute": 0.01,
                "settings": {"every": every},
            }
            return float(
                run_rank(fabric, "localsgd", steps=40, **options)
                .column("duration")
                .sum()
            )

        return max(World(4).run(work))

    assert seconds(10) < 0.8 * seconds(1)


def test_averaging_removes_initial_differences() -> None:
    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(fabric.rank)
        return run_rank(fabric, "localsgd", start=start, steps=4, settings={"every": 4})

    records = World(3).run(work)
    spent = np.mean([record.gradient_sum for record in records], axis=0)
    expected = np.mean([initial_model(rank) for rank in range(3)], axis=0) - 0.1 * spent
    np.testing.assert_allclose(records[1].final, expected, rtol=0, atol=1e-14)
