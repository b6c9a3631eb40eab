"""Parameter servers: each gradient applied once, exact staleness, and sharding."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.delay_compensation import DelayCompensation
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import (
    DIMENSION,
    RankRecord,
    initial_model,
    quadratic_gradient,
    run_rank,
    zero_gradient,
)
from tests.support.worlds import Ranks

SERVED = [name for name, a in ALGORITHMS.items() if "center" in a.traits]


def run(
    size: int, kind: str, *, network: AdversarialNetwork | None = None, **more: Any
) -> Any:
    """Return the workers' results and the server's model after each message."""

    def work(fabric: Fabric) -> RankRecord:
        options: dict[str, Any] = {"compute": 0.01, **more}
        return run_rank(fabric, kind, **options)

    records = World(size, network).run(work)
    servers = [record for record in records if record.serves]
    parts = zip(*(record.models for record in servers), strict=True)
    center = [np.sum(each, axis=0) for each in parts]
    return [record for record in records if not record.serves], center


# --- SSGD


@pytest.mark.parametrize("servers", [1, 2, 3])
def test_ssgd_matches_allreduce(servers: int) -> None:
    workers, _ = run(3 + servers, "ssgd", steps=9, settings={"servers": servers})
    expected = World(3).run(lambda fabric: run_rank(fabric, "allreduce", steps=9))
    for actual, reference in zip(workers, expected, strict=True):
        # dividing by n before or after the sum changes the rounding over nine steps
        np.testing.assert_allclose(actual.models, reference.models, rtol=0, atol=1e-14)


def test_first_answered_worker_sends_during_other_replies() -> None:
    """A model takes 10 ms; a step is three serial replies plus the last gradient."""
    network = AdversarialNetwork(latency=0.0, bandwidth=DIMENSION * 8 / 0.01)
    options: dict[str, Any] = {
        "network": network,
        "compute": 0.0,
        "slope": zero_gradient,
        "steps": 6,
    }
    workers, _ = run(4, "ssgd", **options)
    for number, record in enumerate(workers):
        begun = record.column("start")[2:]
        # the header (6 ms here) is sent concurrently with its model
        np.testing.assert_allclose(np.diff(begun), 0.04, rtol=0, atol=1e-3)
        later = begun - workers[0].column("start")[2:]
        np.testing.assert_allclose(later, 0.01 * number, rtol=0, atol=1e-3)


def test_momentum_is_kept_at_server(world: Ranks, size: int) -> None:
    optimizer = OptimizerSpec(lr=0.1, momentum=0.9)

    def work(fabric: Fabric) -> list[Array]:
        return run_rank(fabric, "ssgd", steps=9, optimizer=optimizer).models

    models = world.together(size, work)[0]
    count = max(1, size - 1)
    expected = World(count).run(
        lambda fabric: (
            run_rank(fabric, "allreduce", steps=9, optimizer=optimizer).models
        )
    )[0]
    np.testing.assert_allclose(models, expected, rtol=0, atol=1e-13)


# --- ASGD


@pytest.mark.parametrize("workers", [1, 2, 3, 7])
def test_lockstep_staleness_is_n_minus_one(
    workers: int,
) -> None:
    """The exception is the first round, where the k-th arrival is k versions old."""
    records, _ = run(workers + 1, "asgd", steps=6)
    for record in records:
        assert (record.column("staleness")[1:] == workers - 1).all()
    first = sorted(record.column("staleness")[0] for record in records)
    assert first == list(range(workers))


@pytest.mark.parametrize("workers", [1, 2, 4])
def test_lockstep_server_follows_delayed_recursion(workers: int) -> None:
    """x_t+1 = x_t - eta a (x_t-n+1 - c): round robin, all gradients one round old."""
    rate = 0.8
    optimizer = OptimizerSpec(lr=rate)
    _, center = run(
        workers + 1,
        "asgd",
        steps=8,
        slope=lambda rank, step, x: 0.5 * x,
        optimizer=optimizer,
    )
    x = [center[0]]
    for t in range(len(center) - 1):
        read = max(0, t - workers + 1)
        x.append(x[t] - rate / workers * 0.5 * x[read])
    np.testing.assert_allclose(center, x, rtol=0, atol=1e-14)


def test_staleness_reduces_accuracy() -> None:
    """At a fixed lr per gradient, more workers end further from the optimum."""

    def left(workers: int) -> float:
        optimizer = OptimizerSpec(lr=0.9, raw_lr=True)
        options: dict[str, Any] = {
            "slope": lambda rank, step, x: 0.5 * x,
            "optimizer": optimizer,
        }
        _, center = run(workers + 1, "asgd", steps=24 // workers, **options)
        return float(np.abs(center[24]).max())

    assert left(1) < left(2) < left(4) < left(8)


@pytest.mark.parametrize("kind", SERVED)
@pytest.mark.parametrize("servers", [2, 3, DIMENSION + 2])
@pytest.mark.slow
def test_sharded_servers_give_same_model(kind: str, servers: int) -> None:
    """This includes having more servers than elements.

    All gradient times differ, so every server sees the same arrival order.
    """
    options: dict[str, Any] = {
        "steps": 5,
        "slowdown": SlowdownSpec("heavy-tailed", factor=2.0),
    }
    # Each server's notification restarts a gradient, which changes the arrival order.
    settings = {"restart": False} if "restart" in ALGORITHMS[kind].settings else {}
    one, _ = run(4, kind, settings=settings, **options)
    many, _ = run(
        3 + servers, kind, settings=settings | {"servers": servers}, **options
    )
    for actual, reference in zip(many, one, strict=True):
        np.testing.assert_array_equal(actual.models, reference.models)


@pytest.mark.parametrize("kind", ["asgd", "ssgd", "odsgd"])
@pytest.mark.slow
def test_every_gradient_is_applied_exactly_once(kind: str) -> None:
    for seed in range(300):
        size, servers = 3 + seed % 4, 1 + seed % 2

        def work(fabric: Fabric, servers: int = servers) -> RankRecord:
            slow = SlowdownSpec("transient", factor=3.0, probability=0.5)
            settings: dict[str, Any] = {"servers": servers}
            if "warmup" in ALGORITHMS[kind].settings:
                settings["warmup"] = 1
            options: dict[str, Any] = {
                "slowdown": slow,
                "compute": 1e-5,
                "settings": settings,
            }
            return run_rank(fabric, kind, steps=4, **options)

        network = AdversarialNetwork(latency=2e-6, bandwidth=2e7, jitter=3.0)
        records = World(size, network, seed).run(work)
        spent = np.mean(
            [record.gradient_sum for record in records if not record.serves], axis=0
        )
        center = np.sum([record.final for record in records if record.serves], axis=0)
        # rounding error of about twenty gradients
        np.testing.assert_allclose(
            center,
            initial_model(0) - 0.1 * spent,
            rtol=0,
            atol=1e-13,
            err_msg=f"{seed}",
        )


def test_straggler_blocks_only_synchronous_server() -> None:
    """The straggler's own gradients are the stale ones."""
    slow = SlowdownSpec("constant", ranks=(0,), factor=10.0)

    def steps_done(kind: str) -> list[int]:
        from dsgd_bench.spec.trial import BudgetSpec

        records, _ = run(5, kind, budget=BudgetSpec(seconds=1.0), slowdown=slow)
        late = records[0].column("staleness")
        if kind == "asgd":
            # the other three complete ten rounds during one of its gradients
            assert late[1:].min() >= 25
            assert np.median(records[1].column("staleness")) <= 3
        return [len(record.gradients) for record in records]

    assert steps_done("asgd") == pytest.approx([10, 100, 100, 100], abs=2)
    assert steps_done("ssgd") == pytest.approx([10] * 4, abs=2)


def test_queueing_at_server_is_attributed_to_waiting() -> None:
    """Messages of 10 ms arrive simultaneously, so each queues behind earlier ones."""
    network = AdversarialNetwork(latency=0.0, bandwidth=DIMENSION * 8 / 0.01)
    workers, _ = run(5, "asgd", steps=4, network=network, slope=zero_gradient)
    for record in workers:
        assert (record.column("waiting") + record.column("transfer") > 0.019).all()


# --- DC-ASGD


def test_dcasgd_without_compensation_matches_asgd() -> None:
    plain, center = run(4, "asgd", steps=6)
    actual, same = run(4, "dcasgd", steps=6, settings={"strength": 0.0})
    np.testing.assert_array_equal(center, same)
    for left, right in zip(actual, plain, strict=True):
        np.testing.assert_array_equal(left.models, right.models)


@pytest.mark.parametrize("variant", ["constant", "adaptive"])
def test_dcasgd_compensates_nothing_for_single_worker(variant: str) -> None:
    """The server's x equals the worker's, with or without a separate server rank."""
    [expected] = World(1).run(lambda fabric: run_rank(fabric, "allreduce", steps=6))
    for size in (1, 2):
        [result], _ = run(size, "dcasgd", steps=6, settings={"variant": variant})
        np.testing.assert_allclose(result.models, expected.models, rtol=0, atol=1e-14)


def test_dcasgd_matches_worked_example_with_two_workers() -> None:
    """lr = 0.2, so eta = 0.1; lambda = 0.5; gradients 2 and 3; both start at x = 1.

    The first arrival moves x by -0.2 to 0.8, with nothing to compensate. The second
    gradient becomes 3 + 0.5 * 9 * (0.8 - 1) = 2.1, so x = 0.59. The third is 2 again,
    computed at 0.8, and becomes 2 + 0.5 * 4 * (0.59 - 0.8) = 1.58, so x = 0.432.
    """
    _, center = run(
        3,
        "dcasgd",
        steps=2,
        start=np.ones(3),
        slope=lambda rank, step, x: 2.0 + rank,
        slowdown=SlowdownSpec("constant", ranks=(1,), factor=1.5),
        optimizer=OptimizerSpec(lr=0.2),
        settings={"variant": "constant", "strength": 0.5},
    )
    np.testing.assert_allclose(
        [x[0] for x in center[:4]], [1.0, 0.8, 0.59, 0.432], rtol=0, atol=1e-15
    )


def test_dcasgd_scales_adaptive_strength_by_mean_square(small_blocks: int) -> None:
    """Check two calls: M = 0.1 g^2 + 1e-7, then 0.9 M + 0.1 g'^2."""
    like = np.zeros(6)
    compensate = DelayCompensation(like, "adaptive", 2.0, memory=0.9)
    x, before = np.full(6, 1.0), np.full(6, 0.5)
    mean = np.zeros(6)
    for scale in (1.0, -2.0):
        g = scale * np.arange(1.0, 7.0)
        mean = 0.9 * mean + 0.1 * g**2
        expected = g + 2.0 / np.sqrt(mean + 1e-7) * g * g * (x - before)
        compensate(g, x, before)
        np.testing.assert_allclose(g, expected, rtol=1e-14)


def test_dcasgd_reduces_delay_error_on_quadratic() -> None:
    """On f = x^4 / 4, stale gradients overshoot; compensation reduces this."""

    def overshoot(kind: str, **settings: Any) -> float:
        _, center = run(
            9,
            kind,
            steps=20,
            start=np.ones(3),
            slope=lambda rank, step, x: x**3,
            optimizer=OptimizerSpec(lr=1.6),
            settings=settings,
        )
        return -min(float(x.min()) for x in center)

    plain = overshoot("asgd")
    assert plain > 0.0
    assert overshoot("dcasgd", variant="constant", strength=1.0) < plain


# --- time and traffic accounting


def test_server_traffic_is_one_model_each_way_per_gradient(world: Ranks) -> None:
    def work(fabric: Fabric) -> tuple[bool, float, float, int]:
        record = run_rank(fabric, "asgd", steps=5, slope=quadratic_gradient)
        out, into = record.column("bytes_out").sum(), record.column("bytes_in").sum()
        return record.serves, float(out), float(into), len(record.rows)

    size = world.max_ranks
    for serves, out, into, rows in world.together(size, work):
        messages = 5 * (size - 1) if serves else 5
        assert (out, into) == (messages * 8 * DIMENSION,) * 2
        assert rows == messages
