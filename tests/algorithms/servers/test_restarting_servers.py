"""Rennala and Malenia SGD with workers that restart at each new model."""

import numpy as np
import pytest

from dsgd_bench.fabric.columns import TIME_CATEGORIES
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import BudgetSpec, SlowdownSpec
from dsgd_bench.testing.harness import (
    ScriptedProblem,
    initial_model,
    make_trial,
    quadratic_gradient,
    run_rank,
)
from dsgd_bench.trial.budget import Budget
from dsgd_bench.trial.worker import TrialWorker
from tests.support.worlds import Ranks

LR = 0.1
SLOW = SlowdownSpec("constant", ranks=(0,), factor=3.5)
for_each_algorithm = pytest.mark.parametrize("kind", ["rennala", "malenia"])


def run(kind, ranks=5, network=None, seed=3, **options):
    return World(ranks, network or AdversarialNetwork(), seed).run(
        lambda fabric: run_rank(fabric, kind, **options)
    )


def update_times(server):
    moved = np.diff(server.models, axis=0).any(axis=1)
    return np.cumsum(server.column("duration"))[moved]


@for_each_algorithm
@pytest.mark.parametrize(
    ("settings", "expected"), [({}, 1.06), ({"restart": False}, 1.8)]
)
def test_gradient_times_per_update_with_equal_workers(kind, settings, expected):
    """The maximum of five times with 5 % variation is 1.06 times their mean."""
    options = {"compute": 1.0, "variation": 0.05, "budget": BudgetSpec(seconds=50.0)}
    times = update_times(run(kind, 6, settings=settings, **options)[-1])
    assert times[-1] / len(times) == pytest.approx(expected, rel=0.05)


@pytest.mark.parametrize(("kind", "period"), [("rennala", 2.0), ("malenia", 3.5)])
def test_update_times_with_straggler_are_optimal(kind, period):
    options = {"compute": 1.0, "slowdown": SLOW, "budget": BudgetSpec(seconds=20.0)}
    times = update_times(run(kind, **options)[-1])
    np.testing.assert_allclose(np.diff(times[:5]), period, rtol=1e-3)


def test_abandoned_gradient_counts_as_waiting_without_samples():
    """In each round of 3.5 s a fast worker completes three gradients."""
    options = {"compute": 1.0, "slowdown": SLOW, "budget": BudgetSpec(seconds=13.9)}
    slow, *fast, server = run("malenia", **options)
    assert "abandoned" not in slow.counts
    for record in fast:
        assert len(record.gradients) == record.column("samples").sum() == 13
        assert record.counts["abandoned"] == 4
        np.testing.assert_allclose(record.column("compute"), 1.0)
        assert record.column("waiting").sum() == pytest.approx(4 * 0.5, rel=1e-3)
        spans = sum(record.column(name) for name in TIME_CATEGORIES)
        np.testing.assert_allclose(spans, record.column("duration"))
        assert record.column("messages_in").sum() == 4  # one model per update
    assert not server.column("dropped").any()


def test_abandoned_mini_batch_is_reused():
    class Recording(ScriptedProblem):
        def gradient(self, x, indices, out, ready=None):
            batches.append(indices.tolist())
            return super().gradient(x, indices, out, ready)

    def work(fabric, interruptions):
        problem = Recording(0, initial_model(0), quadratic_gradient)
        worker = TrialWorker(make_trial(fabric, "rennala"), problem, fabric)
        x, g = initial_model(0), initial_model(0)
        return [
            worker.interruptible_gradient(x, g, lambda _, i=i: i) for i in interruptions
        ]

    batches = []
    pattern = [False, True, True, False, False]
    [completed] = World(1).run(lambda fabric: work(fabric, pattern))
    World(1).run(lambda fabric: work(fabric, [False] * 3))
    assert completed == [not interrupted for interrupted in pattern]
    assert batches[:3] == batches[3:]


@for_each_algorithm
@pytest.mark.parametrize("servers", [1, 2])
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.slow
def test_every_update_averages_fresh_gradients(kind, servers, seed):
    """All workers have the same gradient, so the models follow gradient descent."""
    records = run(
        kind,
        4 + servers,
        AdversarialNetwork(latency=1e-3, jitter=3.0),
        seed,
        slope=lambda rank, step, x: x,
        compute=0.01,
        variation=0.5,
        steps=12,
        settings={"servers": servers},
    )
    assert sum(record.counts.get("abandoned", 0) for record in records) > 0
    for server in records[4:]:
        assert len(server.rows) == 4 * 12
        part = server.models[0] != 0
        updates = len(update_times(server))
        assert updates > 1
        expected = initial_model(0)[part] * (1 - LR) ** updates
        np.testing.assert_allclose(server.final[part], expected, rtol=1e-12)
    assert sum(record.bytes_submitted for record in records[4:]) == sum(
        record.column("bytes_in").sum() for record in records[:4]
    )


def test_straggler_is_interrupted_on_every_fabric(world: Ranks):
    """Its gradient takes 2 s, in which the other worker makes five updates."""

    def work(fabric):
        slow = SlowdownSpec("constant", ranks=(0,), factor=1000.0)
        options = {"compute": 0.002, "slowdown": slow, "settings": {"batch": 1}}
        return run_rank(fabric, "rennala", steps=5 if fabric.rank else 1, **options)

    slow, _, server = world.together(3, work)
    assert slow.counts["abandoned"] >= 1
    assert slow.column("samples").tolist() == [1]
    assert len(server.rows) == 6


def test_rank_0_announces_stop_without_completing_gradient(monkeypatch):
    def stoppable(spec, counters, worker, algorithm):
        def stop():
            return worker.fabric.now() > 10.0

        return Budget(
            spec, counters, batch=1, epoch=1, workers=4, synchronous=False, stop=stop
        )

    monkeypatch.setattr("dsgd_bench.testing.harness.make_budget", stoppable)
    options = {"compute": 1.0, "slowdown": SLOW, "budget": BudgetSpec(seconds=100.0)}
    slow, *others = run("rennala", **options)
    assert len(slow.rows) == 1
    assert max(record.column("duration").sum() for record in others) < 17.0


def test_notifications_time_out_arrive_or_stay_unread(world: Ranks):
    def work(fabric):
        notifications, received = fabric.notifications(), []
        assert notifications.receive(0.001) is None
        fabric.barrier()
        if fabric.rank == 0:
            received = [notifications.receive(30.0) for _ in range(2)]
            notifications.send(9, 1)
        else:
            notifications.send(7, 0)
            notifications.send(8, 0)
        notifications.close()
        return received

    assert sorted(world.together(2, work)[0]) == [(1, 7), (1, 8)]
