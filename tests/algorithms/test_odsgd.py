"""OD-SGD: one global model, with communication hidden by a one-step delay."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import (
    RankRecord,
    initial_model,
    quadratic_gradient,
    run_rank,
)

LR = 0.2
PLAIN: dict[str, Any] = {"warmup": 0, "local": "none"}


def run(size: int, *, network: AdversarialNetwork | None = None, **options: Any) -> Any:
    """Return the workers' results and every version of the global model."""
    options = {"compute": 0.01, "optimizer": OptimizerSpec(lr=LR), **options}

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, "odsgd", **options)

    records = World(size, network).run(work)
    workers = [record for record in records if not record.serves]
    servers = [record.models for record in records if record.serves]
    center = [np.sum(parts, axis=0) for parts in zip(*servers, strict=True)]
    return workers, center[:: len(workers)]


def test_single_worker_matches_sequential_sgd_bit_for_bit() -> None:
    """Test with and without a server, during and after the warm-up."""
    optimizer = OptimizerSpec(lr=LR)
    [expected] = World(1).run(
        lambda fabric: run_rank(fabric, "allreduce", steps=9, optimizer=optimizer)
    )
    for size in (1, 2):
        for warmup in (0, 4, 20):
            settings = {**PLAIN, "warmup": warmup}
            [result], _ = run(size, steps=9, settings=settings)
            np.testing.assert_array_equal(result.models, expected.models)
            np.testing.assert_array_equal(result.final, expected.final)


@pytest.mark.parametrize("local", ["none", "constant", "adaptive"])
def test_warm_up_matches_ssgd(local: str) -> None:
    options: dict[str, Any] = {
        "steps": 6,
        "optimizer": OptimizerSpec(lr=LR, momentum=0.9),
    }
    actual, _ = run(4, settings={"warmup": 6, "local": local}, **options)
    reference = World(4).run(lambda fabric: run_rank(fabric, "ssgd", **options))
    for left, right in zip(actual, reference[:3], strict=True):
        np.testing.assert_array_equal(left.models, right.models)


def test_first_delayed_gradient_uses_global_model() -> None:
    workers, center = run(4, steps=5, settings={**PLAIN, "warmup": 3})
    for record in workers:
        np.testing.assert_array_equal(record.models[3], center[3])
        assert np.abs(record.models[4] - center[4]).max() > 1e-3


def test_global_update_uses_gradients_at_previous_local_models() -> None:
    """x^k+1 = x^k - lr mean g(y_i^k), and y_i^k+1 = x^k - lr g_i^k: one step late."""
    workers, center = run(4, steps=8, settings=PLAIN)
    for k in range(7):
        g = np.array(
            [
                quadratic_gradient(rank, k, record.models[k])
                for rank, record in enumerate(workers)
            ]
        )
        expected = center[k] - LR * g.mean(axis=0)
        # rounding error of one step
        np.testing.assert_allclose(center[k + 1], expected, rtol=0, atol=1e-15)
        for rank, record in enumerate(workers):
            np.testing.assert_allclose(
                record.models[k + 1], center[k] - LR * g[rank], rtol=0, atol=1e-15
            )


def test_local_models_differ_from_next_global_model_only_by_noise() -> None:
    """y_i^k+1 - x^k+1 = lr (mean g - g_i): no step is missing."""
    workers, center = run(5, steps=6, settings=PLAIN)
    for k in range(5):
        g = np.array([record.gradients[k] for record in workers])
        for rank, record in enumerate(workers):
            np.testing.assert_allclose(
                record.models[k + 1] - center[k + 1],
                LR * (g.mean(axis=0) - g[rank]),
                rtol=0,
                atol=1e-15,
            )


def test_gradients_lag_one_step_without_local_update() -> None:
    """The ablation local_lr = 0: SSGD on x^k-1."""
    workers, center = run(4, steps=6, settings={**PLAIN, "local_lr": 0.0})
    for k in range(1, 6):
        for record in workers:
            np.testing.assert_array_equal(record.models[k], center[k - 1])


@pytest.mark.parametrize("local", ["constant", "adaptive"])
def test_local_update_compensates_from_previous_global_model(
    local: str,
) -> None:
    """g + lambda g g (x^k - x^k-1), lambda constant or lambda_0 / sqrt(g g + 1e-7)."""
    settings = {"warmup": 2, "local": local, "strength": 0.7}
    workers, center = run(4, steps=7, settings=settings)
    for k in range(2, 6):
        for record in workers:
            g = record.gradients[k]
            scale = 0.7 if local == "constant" else 0.7 / np.sqrt(g * g + 1e-7)
            moved = g + scale * g * g * (center[k] - center[k - 1])
            np.testing.assert_allclose(
                record.models[k + 1], center[k] - LR * moved, rtol=0, atol=1e-14
            )


def test_staleness_is_one_after_warm_up() -> None:
    workers, _ = run(4, steps=9, settings={**PLAIN, "warmup": 3})
    for record in workers:
        staleness = record.column("staleness")
        # steps 0 to 2 wait; step 3 sends nothing; step 4 sends what step 3 computed
        assert (staleness[:3] == 0).all()
        assert np.isnan(staleness[3])
        assert staleness[4] == 0
        assert (staleness[5:] == 1).all()


def test_skew_is_at_most_one_step() -> None:
    slow = SlowdownSpec("transient", factor=8.0, probability=0.3)
    workers, _ = run(5, steps=30, slowdown=slow, settings=PLAIN)
    ends = np.array(
        [record.column("start") + record.column("duration") for record in workers]
    )
    for k in range(28):
        # finishing step k + 2 requires every worker's gradient of step k + 1
        assert ends[:, k + 2].min() >= ends[:, k].max()


@pytest.mark.parametrize("milliseconds", [49, 60, 72])
def test_run_may_end_with_warm_up(milliseconds: int) -> None:
    """The first step after warm-up does not block, so some ranks are a step ahead.

    The last warm-up step starts at 48 ms and ends 24 ms later, because rank 0 is slow.
    The other ranks finish their next gradient before the stop signal arrives, so they
    start one more step, which rank 0 must also take.
    """
    slow = SlowdownSpec("constant", ranks=(0,), factor=20.0)
    workers, center = run(
        4,
        network=AdversarialNetwork(latency=2e-3),
        compute=1e-3,
        budget=BudgetSpec(seconds=milliseconds / 1000),
        slowdown=slow,
        settings={**PLAIN, "warmup": 3},
    )
    assert len({len(record.rows) for record in workers}) == 1
    for record in workers:
        np.testing.assert_allclose(record.final, center[-1], rtol=0, atol=1e-14)


def test_communication_overlaps_with_gradient() -> None:
    """Transfers of 5 ms each way overlap a 20 ms gradient; SSGD pays for both."""

    def step_of(kind: str, settings: dict[str, Any]) -> float:
        def work(fabric: Fabric) -> RankRecord:
            return run_rank(fabric, kind, steps=8, compute=0.02, settings=settings)

        records = World(4, AdversarialNetwork(latency=5e-3)).run(work)
        return float(np.median(records[0].column("duration")))

    assert step_of("odsgd", PLAIN) == pytest.approx(0.02, rel=0.02)
    assert step_of("ssgd", {}) >= 0.03


def test_straggler_slows_all_workers() -> None:
    slow = SlowdownSpec("constant", ranks=(0,), factor=10.0)
    workers, _ = run(5, budget=BudgetSpec(seconds=1.0), slowdown=slow, settings=PLAIN)
    # two steps beyond the budget, plus the gradient in progress
    assert {len(record.gradients) for record in workers} <= {12, 13}


@pytest.mark.slow
def test_fixed_point_on_quadratics_is_optimum() -> None:
    _, center = run(5, steps=600, settings=PLAIN, compute=0.0)
    optimum = np.mean([np.cos(np.arange(7) + rank) for rank in range(4)], axis=0)
    np.testing.assert_allclose(center[-1], optimum, rtol=0, atol=1e-12)


def test_last_gradient_is_applied() -> None:
    """After closing, every worker's final model includes all gradients."""
    workers, _ = run(4, steps=5, settings=PLAIN)
    spent = np.mean([record.gradient_sum for record in workers], axis=0)
    for record in workers:
        np.testing.assert_allclose(
            record.final, initial_model(0) - LR * spent, rtol=0, atol=1e-14
        )


def test_momentum_applies_only_at_server() -> None:
    optimizer = OptimizerSpec(lr=LR, momentum=0.5)
    workers, center = run(4, steps=4, settings=PLAIN, optimizer=optimizer)
    x: Array = initial_model(0)
    velocity = np.zeros_like(x)
    for k in range(3):
        g = np.array([record.gradients[k] for record in workers])
        for rank, record in enumerate(workers):
            np.testing.assert_allclose(
                record.models[k + 1], x - LR * g[rank], rtol=0, atol=1e-14
            )
        velocity = 0.5 * velocity + g.mean(axis=0)
        x = x - LR * velocity
        np.testing.assert_allclose(center[k + 1], x, rtol=0, atol=1e-14)
