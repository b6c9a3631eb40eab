"""SWIFT: reduction to D-PSGD in lockstep and to SGD on one worker; model ages."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.arrays import Array
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.harness import (
    RankRecord,
    final_global_model,
    initial_model,
    quadratic_gradient,
    run_rank,
)
from tests.support.worlds import Ranks

LR = 0.1


def run_in_lockstep(size: int, steps: int, **settings: Any) -> list[RankRecord]:
    """Run with 3 ms gradients and microsecond messages, which arrive within a step."""

    def work(fabric: Fabric) -> RankRecord:
        start, given = initial_model(fabric.rank), {"send_first": True, **settings}
        return run_rank(fabric, "swift", start=start, steps=steps, settings=given)

    return World(size).run(work)


@pytest.mark.parametrize("graph", ["ring", "complete", "star"])
@pytest.mark.parametrize("size", [1, 2, 3, 4, 5, 8])
def test_lockstep_follows_dpsgd_recursion(size: int, graph: str) -> None:
    """X <- W X - lr G(X), with Metropolis-Hastings weights."""
    w = graphs.make(graph, size).weights()
    x = np.array([initial_model(rank) for rank in range(size)])
    records = run_in_lockstep(size, 6, graph=graph)
    for k in range(6):
        x = w @ x - LR * np.array(
            [quadratic_gradient(rank, k, x[rank]) for rank in range(size)]
        )
        for rank, record in enumerate(records):
            # sums in a different order: rounding error of six steps
            np.testing.assert_allclose(
                record.models[k + 1], x[rank], rtol=0, atol=1e-14
            )
    for record in records:
        np.testing.assert_array_equal(record.final, record.models[-1])


def test_sends_model_after_gradient_by_default():
    """In lock step a message just misses the averaging of its own step."""

    def work(fabric):
        return run_rank(fabric, "swift", start=initial_model(fabric.rank), steps=6)

    records = World(5, AdversarialNetwork(latency=1e-5)).run(work)
    w = graphs.make("ring", 5).weights()
    own = np.diag(np.diag(w))
    x = arrived = np.array([initial_model(rank) for rank in range(5)])
    for k in range(6):
        g = np.array([quadratic_gradient(rank, k, x[rank]) for rank in range(5)])
        x, arrived = own @ x + (w - own) @ arrived - LR * g, x
        models = [record.models[k + 1] for record in records]
        np.testing.assert_allclose(models, x, rtol=0, atol=1e-14)


@pytest.mark.parametrize(
    ("settings", "variation", "expected"),
    [
        ({}, 0.05, 0.75),
        ({}, 0.0, 0.6),
        ({"send_first": True}, 0.05, 1.5),
        ({"send_first": True}, 0.0, 1.0),
    ],
)
def test_effective_lr_depends_on_send_order(settings, variation, expected):
    def work(fabric):
        return run_rank(
            fabric,
            "swift",
            slope=lambda *_: 1.0,
            start=np.zeros(2),
            steps=100,
            optimizer=OptimizerSpec(lr=0.01),
            compute=1.0,
            variation=variation,
            settings=settings,
        )

    moved = -final_global_model(
        World(6, AdversarialNetwork(latency=1e-4), 3).run(work)
    ).mean()
    assert moved == pytest.approx(expected, rel=0.07)


def test_lockstep_matches_dpsgd() -> None:
    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, "dpsgd", start=initial_model(fabric.rank), steps=6)

    for one, other in zip(run_in_lockstep(5, 6), World(5).run(work), strict=True):
        np.testing.assert_allclose(one.models, other.models, rtol=0, atol=1e-14)


def test_averages_only_once_per_period() -> None:
    w = graphs.make("ring", 4).weights()
    x = np.array([initial_model(rank) for rank in range(4)])
    records = run_in_lockstep(4, 7, every=3)
    for k in range(7):
        g = np.array([quadratic_gradient(rank, k, x[rank]) for rank in range(4)])
        x = (w @ x if k in (2, 5) else x) - LR * g
        for rank, record in enumerate(records):
            np.testing.assert_allclose(
                record.models[k + 1], x[rank], rtol=0, atol=1e-14
            )
    for record in records:
        # a model is sent in every step; ages are recorded only in steps that average
        np.testing.assert_array_equal(record.column("messages_out"), 2.0)
        noted = np.isfinite(record.column("staleness"))
        assert noted.tolist() == [k in (2, 5) for k in range(7)]


def test_worker_without_neighbors_runs_sgd(world: Ranks) -> None:
    [record] = world.together(1, lambda fabric: run_rank(fabric, "swift", steps=6))
    x = initial_model(0)
    for k in range(6):
        x = x - LR * quadratic_gradient(0, k, x)
        # 1 x is x; the step may round in a different order
        np.testing.assert_allclose(record.models[k + 1], x, rtol=0, atol=1e-15)
    assert np.isnan(record.column("staleness")).all()


# --- ages


def test_staleness_is_age_of_averaged_models() -> None:
    """A gradient takes 2 ms, and a message 9 ms: 3 ms each for data, stamp, version.

    So the model of step k arrives in step k + 4, and most models are skipped because
    the previous one is still in flight.
    """

    def work(fabric: Fabric) -> RankRecord:
        settings = {"send_first": True}
        return run_rank(fabric, "swift", steps=13, compute=2e-3, settings=settings)

    for record in World(2, AdversarialNetwork(latency=3e-3)).run(work):
        # in lockstep, models are sent in steps 0, 5 and 10, and arrive 9 ms later
        age = record.column("age")
        assert age[0] == 0.0  # the initial model
        stamps = np.arange(13) - age
        assert (np.diff(stamps) >= 0).all()
        assert set(stamps) <= {0.0, 5.0, 10.0}
        assert age.max() >= 4.0
        np.testing.assert_array_equal(record.column("staleness"), age)
        assert record.counts["unpublished"] > 0


def test_straggler_blocks_no_worker_and_its_models_are_stale(world: Ranks) -> None:
    size = min(4, world.max_ranks)

    def work(fabric: Fabric) -> RankRecord:
        slow = SlowdownSpec("constant", ranks=(0,), factor=6.0)
        steps = 5 if fabric.rank == 0 else 30
        return run_rank(fabric, "swift", steps=steps, slowdown=slow)

    slow, *others = world.together(size, work)
    for record in others:
        assert record.column("waiting").sum() == 0.0
        if world.kind == "virtual":
            np.testing.assert_allclose(record.column("duration"), 3e-3, rtol=0.01)
    if world.kind == "virtual":
        # the straggler has taken a sixth as many steps as its neighbors
        assert max(w.column("staleness").max() for w in others) >= 20
        # from the straggler's view, its neighbors' models come from later steps
        assert slow.column("age").min() < 0
        assert (slow.column("staleness") == 0).all()


def test_received_models_are_never_torn(world: Ranks, size: int) -> None:
    """All models are constant vectors, so any average of intact models is constant."""

    def work(fabric: Fabric) -> RankRecord:
        start = np.full(9, float(fabric.rank))
        options: dict[str, Any] = {
            "start": start,
            "steps": 25,
            "settings": {"graph": "complete"},
        }
        return run_rank(fabric, "swift", slope=lambda r, k, x: 1.0 + r + k, **options)

    records = world.together(size, work, jitter=3.0, pieces=2, bandwidth=1e5)
    for record in records:
        models = np.array(record.models)
        assert (models == models[:, :1]).all()


@pytest.mark.parametrize("graph", ["exponential", "one-peer-exponential"])
def test_rejects_directed_graph(graph: str) -> None:
    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, "swift", settings={"graph": graph})

    with pytest.raises(ConfigError, match=f"'{graph}', which is directed"):
        World(5).run(work)


def test_reaches_consensus_without_conserving_mean(world: Ranks, size: int) -> None:
    """Without gradients, the models converge to a point between the initial models."""

    def work(fabric: Fabric) -> Array:
        start = initial_model(fabric.rank)
        slow = SlowdownSpec("transient", factor=3.0, probability=0.5)
        options: dict[str, Any] = {"start": start, "steps": 120, "slowdown": slow}
        return run_rank(fabric, "swift", slope=lambda *_: 0.0, **options).final

    final = np.array(world.together(size, work))
    starts = np.array([initial_model(rank) for rank in range(size)])
    assert (final <= starts.max(0) + 1e-12).all()
    assert (final >= starts.min(0) - 1e-12).all()
    if world.kind == "virtual":
        # 120 rounds on a ring of eight, older models included
        assert np.ptp(final, axis=0).max() < 0.02 * np.ptp(starts, axis=0).max() + 1e-12
