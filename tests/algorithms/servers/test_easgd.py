"""EASGD and EAMSGD: the symmetric elastic update, and fixed points on quadratics."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import (
    RankRecord,
    initial_model,
    quadratic_gradient,
    run_rank,
    zero_gradient,
)

BOTH = ("easgd", "eamsgd")

for_each_algorithm = pytest.mark.parametrize("kind", BOTH)


def run(size: int, kind: str, seed: int = 0, **more: Any) -> list[RankRecord]:
    network = more.pop("network", None)

    def work(fabric: Fabric) -> RankRecord:
        options: dict[str, Any] = {"compute": 0.01, **more}
        return run_rank(fabric, kind, **options)

    return World(size, network, seed).run(work)


def final_models(records: list[RankRecord]) -> tuple[Array, Array]:
    """Return the final models of the workers, and the center."""
    models = np.array([record.final for record in records if not record.serves])
    return models, np.sum([record.final for record in records if record.serves], axis=0)


@for_each_algorithm
@pytest.mark.slow
def test_exchange_conserves_sum_of_models_and_center(kind: str) -> None:
    """On any schedule, only gradients change the sum, each by -lr g."""
    for seed in range(100):
        records = run(
            3 + seed % 4,
            kind,
            seed,
            network=AdversarialNetwork(latency=2e-6, bandwidth=2e7, jitter=3.0),
            slowdown=SlowdownSpec("transient", factor=3.0, probability=0.5),
            steps=4,
            compute=1e-5,
            settings={"servers": 1 + seed % 2, **({"mu": 0.0} if "m" in kind else {})},
        )
        models, center = final_models(records)
        spent = sum(record.gradient_sum for record in records)
        total = (len(models) + 1) * initial_model(0) - 0.1 * spent
        # rounding error of a few dozen exchanges
        np.testing.assert_allclose(
            models.sum(axis=0) + center, total, rtol=0, atol=1e-13, err_msg=f"{seed}"
        )


@for_each_algorithm
def test_converges_to_common_mean_without_gradients(kind: str) -> None:
    """The limit is (sum x_i + c) / (n + 1), with c starting at the servers' model."""

    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(fabric.rank)
        return run_rank(
            fabric, kind, slope=zero_gradient, steps=200, start=start, compute=0.01
        )

    models, center = final_models(World(5).run(work))
    expected = np.mean([initial_model(rank) for rank in range(5)], axis=0)
    # with alpha = 0.225, the slowest mode shrinks to at most 0.775 per exchange
    np.testing.assert_allclose(models, np.tile(expected, (4, 1)), rtol=0, atol=1e-9)
    np.testing.assert_allclose(center, expected, rtol=0, atol=1e-9)


@for_each_algorithm
def test_zero_beta_decouples_workers(kind: str) -> None:
    settings = {"beta": 0.0} | ({"mu": 0.5} if kind == "eamsgd" else {})
    records = run(4, kind, steps=6, settings=settings)
    [alone] = World(1).run(
        lambda fabric: run_rank(fabric, kind, steps=6, settings=settings)
    )
    np.testing.assert_array_equal(records[0].models, alone.models)
    np.testing.assert_array_equal(final_models(records)[1], initial_model(0))


@pytest.mark.parametrize("every", [1, 3])
@pytest.mark.slow
def test_fixed_point_on_quadratics(every: int) -> None:
    """x_i = (lr a c_i + alpha c) / (lr a + alpha) and c = mean c_i, for H = 1.

    At the fixed point the differences cancel, so in lockstep the order in which the
    server applies them has an effect of only O(alpha d).
    """
    workers, lr, beta = 4, 0.2, 0.1
    alpha, step = beta / workers, lr * 0.5

    records = run(
        workers + 1,
        "easgd",
        steps=600,
        slope=quadratic_gradient,
        compute=0.001,
        optimizer=OptimizerSpec(lr=lr),
        settings={"beta": beta, "every": every},
    )
    models, center = final_models(records)
    c = np.array([np.cos(np.arange(7) + rank) for rank in range(workers)])
    # sequential arrival: within a round the center moves by up to alpha per worker,
    # times the differences, which are below 1
    moves = workers * alpha
    np.testing.assert_allclose(center, c.mean(axis=0), rtol=0, atol=moves)
    if every == 1:
        expected = (step * c + alpha * center) / (step + alpha)
        slack = alpha / (step + alpha) * moves
        np.testing.assert_allclose(models, expected, rtol=0, atol=slack)
        assert slack < 0.1 * np.abs(models - center).max()


@pytest.mark.slow
def test_fixed_point_of_two_alternating_workers_is_exact() -> None:
    """Worker 1 sees the center that worker 0 just moved, giving four equations.

        lr a (x_i - c_i) + d_i = 0,   d_0 = alpha (x_0 - c),   d_1 = alpha (x_1 - c'),
        c' = c + d_0,   d_0 + d_1 = 0

    By the last equation, the mean of x_0 and x_1 equals the mean of c_0 and c_1.
    """
    lr, alpha = 0.2, 0.3
    step = 0.5 * lr  # 0.5 is the curvature of `quadratic_gradient`

    records = run(
        3,
        "easgd",
        steps=800,
        optimizer=OptimizerSpec(lr=lr),
        settings={"beta": 2 * alpha},
        # the total lag is below one step, so the workers' order never changes
        slowdown=SlowdownSpec("constant", ranks=(1,), factor=1.0005),
    )
    models, center = final_models(records)
    matrix = [
        [step + alpha, 0.0, -alpha, 0.0],
        [0.0, step + alpha, 0.0, -alpha],
        [-alpha, 0.0, alpha - 1, 1.0],
        [alpha, alpha, -alpha, -alpha],
    ]
    c = np.array([np.cos(np.arange(7) + rank) for rank in range(2)])
    expected = np.linalg.solve(matrix, [step * c[0], step * c[1], 0 * c[0], 0 * c[0]])
    # 0.94**800 of the initial error remains, plus rounding error
    np.testing.assert_allclose(models, expected[:2], rtol=0, atol=1e-13)
    np.testing.assert_allclose(center, expected[2], rtol=0, atol=1e-13)
    np.testing.assert_allclose(models.mean(0), c.mean(0), rtol=0, atol=1e-13)


def test_worker_and_center_apply_same_difference() -> None:
    """Check one exchange of one worker: x = 3, c = 1, alpha = 0.5, no gradient."""

    def work(fabric: Fabric) -> RankRecord:
        start = np.full(2, 1.0 if fabric.rank else 3.0)
        settings = {"beta": 0.5}
        return run_rank(
            fabric,
            "easgd",
            slope=zero_gradient,
            steps=1,
            start=start,
            settings=settings,
        )

    models, center = final_models(World(2).run(work))
    np.testing.assert_array_equal(models, [[2.0, 2.0]])
    np.testing.assert_array_equal(center, [2.0, 2.0])


def test_sends_model_from_before_local_step() -> None:
    """x = c = 1 at the start: the first d is zero though a gradient is computed."""
    records = run(2, "easgd", steps=1, slope=lambda *_: 1.0)
    models, center = final_models(records)
    np.testing.assert_allclose(models[0], initial_model(0) - 0.1, rtol=0, atol=1e-15)
    np.testing.assert_array_equal(center, initial_model(0))


def test_eamsgd_uses_nesterov_lookahead() -> None:
    """Check three steps of v <- mu v - lr g(x + mu v), x <- x + v; no elastic force."""
    settings = {"beta": 0.0, "mu": 0.5}
    [result] = World(1).run(
        lambda fabric: run_rank(
            fabric, "eamsgd", steps=3, slope=quadratic_gradient, settings=settings
        )
    )
    x, v = initial_model(0), np.zeros(7)
    for model in result.models[1:]:
        v = 0.5 * v - 0.1 * quadratic_gradient(0, 0, x + 0.5 * v)
        x = x + v
        np.testing.assert_allclose(model, x, rtol=0, atol=1e-15)


@for_each_algorithm
def test_sends_one_model_per_period(kind: str) -> None:
    records = run(3, kind, steps=6, settings={"every": 3})
    for record in records:
        per_worker = [56, 0, 0, 56, 0, 0]
        expected = 4 * 56 if record.serves else per_worker
        attributed = record.column("bytes_out")
        np.testing.assert_array_equal(
            attributed.sum() if record.serves else attributed, expected
        )
