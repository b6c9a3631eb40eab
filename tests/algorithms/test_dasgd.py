"""DASGD: every gradient reaches every worker exactly once, without blocking.

These tests cover the update rule and the set-based staleness of arXiv:2309.03754.
"""

from itertools import chain
from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.sums.sum_receiver import SumReceiver
from dsgd_bench.exchanges.sums.sum_replicas import SumReplicas
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, VirtualFabric, World
from dsgd_bench.spec.trial import BudgetSpec, SlowdownSpec
from dsgd_bench.testing.harness import (
    DIMENSION,
    RankRecord,
    initial_model,
    quadratic_gradient,
    run_rank,
)
from dsgd_bench.trace.staleness import staleness
from tests.support.communication.adversarial import adversarial_seeds
from tests.support.communication.replicas import (
    ADVERSARIAL_NETWORK,
    MinimalWorker,
    run_on_schedules,
)
from tests.support.worlds import Ranks

STEPS = 7
"""Not a multiple of 3, so that the last sum has fewer gradients."""

COMPUTE = 0.003
"""Gradient time in virtual seconds, the same as in `driving`."""

for_each_period = pytest.mark.parametrize("every", [1, 3, 0], ids=["K=1", "K=3", "K=n"])

SLOW = SlowdownSpec("constant", ranks=(0,), factor=10.0)


def run_and_drain(
    world: Ranks, size: int, every: int, **options: Any
) -> tuple[list[RankRecord], Array]:
    """Run all ranks; return their results and the expected final model."""
    records = world.together(
        size,
        lambda fabric: run_rank(
            fabric, "dasgd", steps=STEPS, settings={"every": every}, **options
        ),
    )
    total = sum(record.gradient_sum for record in records)
    return records, initial_model(0) - 0.1 / size * total


# --- after the drain


@for_each_period
def test_drained_models_contain_all_gradients(
    world: Ranks, size: int, every: int
) -> None:
    records, expected = run_and_drain(world, size, every, slowdown=SLOW)
    for record in records:
        # rounding error of at most 8 * 7 gradient additions to models of order one
        np.testing.assert_allclose(record.final, expected, rtol=0, atol=1e-14)
        assert len(record.gradients) == STEPS


@for_each_period
def test_every_worker_applies_every_gradient(
    world: Ranks, size: int, every: int
) -> None:
    """All vector clocks are equal and hold each worker's number of gradients."""

    def work(fabric: Fabric) -> Array:
        x = np.zeros(DIMENSION)
        with SumReplicas(fabric, x) as replicas:
            for step in range(STEPS + fabric.rank):
                replicas.add(np.ones(DIMENSION))
                if replicas.unsent >= (every or size):
                    replicas.spread()
                replicas.read(out=x)
                assert replicas.applied[fabric.rank] == step + 1
        return np.array([*replicas.applied, *x])

    created = [STEPS + rank for rank in range(size)]
    for result in world.together(size, work):
        np.testing.assert_array_equal(result[:size], created)
        np.testing.assert_array_equal(result[size:], sum(created))


def test_single_worker_counts_own_gradients_as_delivered(world: Ranks) -> None:
    [record] = world.together(1, lambda fabric: run_rank(fabric, "dasgd", steps=STEPS))
    np.testing.assert_array_equal(record.column("included"), range(STEPS))
    assert not record.exchanges
    assert record.column("bytes_out").sum() == record.column("bytes_in").sum() == 0


@pytest.mark.slow
@adversarial_seeds
@pytest.mark.parametrize("every", [1, 2])
def test_conserves_sums_on_adversarial_schedules(every: int, seeds: range) -> None:
    def work(fabric: VirtualFabric) -> tuple[Array, Array]:
        x = initial_model(0)
        worker = MinimalWorker(fabric, x.size, quadratic_gradient)
        worker.walk("dasgd", x, steps=3, every=every)
        return x, worker.spent

    for seed, ranks in run_on_schedules(work, seeds[: len(seeds) // 2]):
        expected = initial_model(0) - 0.1 * sum(spent for _, spent in ranks)
        # rounding error of at most 15 sums on models of order one
        lost = max(np.abs(x - expected).max() for x, _ in ranks)
        assert lost < 1e-14, f"schedule {seed}"


def test_lost_message_separates_models_permanently(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Nothing repairs a lost message, so the tests above would detect one."""
    upload, received = SumReceiver._upload, []

    def lose_one(self: Any, values: Array) -> Array:
        if self._fabric.rank == 2:
            received.append(values)
            if len(received) == 3:
                values.fill(0.0)
        return upload(self, values)

    monkeypatch.setattr(SumReceiver, "_upload", lose_one)
    records = World(3).run(lambda fabric: run_rank(fabric, "dasgd", steps=STEPS))
    assert np.abs(records[2].final - records[0].final).max() > 1e-3
    np.testing.assert_allclose(records[1].final, records[0].final, rtol=0, atol=1e-14)


# --- before computing


def test_arrived_sums_are_included_in_next_gradient() -> None:
    """Rank 1 is 10x slower, so rank 0 finishes during rank 1's first gradient."""

    def work(fabric: Fabric) -> RankRecord:
        slow = SlowdownSpec("constant", ranks=(1,), factor=10.0)
        return run_rank(
            fabric, "dasgd", slope=quadratic_gradient, steps=STEPS, slowdown=slow
        )

    fast, slow = World(2).run(work)
    # rank 0 never sees a gradient of rank 1
    np.testing.assert_array_equal(fast.column("included"), range(STEPS))
    expected = [0.0, *(STEPS + np.arange(1.0, STEPS))]
    np.testing.assert_array_equal(slow.column("included"), expected)
    whole = initial_model(0) - 0.05 * (fast.gradient_sum + slow.gradients[0])
    np.testing.assert_allclose(slow.models[1], whole, rtol=0, atol=1e-14)


@pytest.mark.slow
def test_model_contains_at_least_counted_gradients() -> None:
    """Each gradient of rank r moves element r by one, so the model counts them."""

    def work(fabric: VirtualFabric) -> list[bool]:
        x, one, held = np.zeros(fabric.size), np.zeros(fabric.size), []
        one[fabric.rank] = 1.0
        with SumReplicas(fabric, x) as replicas:
            for _ in range(8):
                fabric.pause(1e-6 * (1 + fabric.rank))
                replicas.add(one)
                replicas.spread()
                replicas.read(out=x)
                held.append(bool((x >= replicas.applied).all()))
        return held

    for seed in range(100):
        for held in World(4, ADVERSARIAL_NETWORK, seed).run(work):
            assert all(held), f"schedule {seed}"


# --- set-staleness: gradients that exist but that the computing worker lacks


@pytest.mark.parametrize("stagger", [0.0, 0.1])
@pytest.mark.parametrize("size", [1, 2, 3, 4, 5, 8])
def test_lockstep_staleness_is_between_zero_and_n_minus_one(
    size: int, stagger: float
) -> None:
    """With K = 1 and no latency, gradients are ordered by their application time.

    If all workers compute simultaneously (stagger 0), S_t is the position in the round.
    If they are staggered, it is n - 1 from the second round on, as with a parameter
    server.
    """
    rounds = 6

    def work(fabric: VirtualFabric) -> list[tuple[float, int, float]]:
        x, applied = np.zeros(1), []
        with SumReplicas(fabric, x) as replicas:
            for step in range(rounds):
                if not stagger:
                    fabric.pause(step + 0.5 - fabric.now())
                    replicas.read(out=x)
                fabric.pause(step + 1.0 + stagger * fabric.rank - fabric.now())
                replicas.add(np.ones(1))
                applied.append((fabric.now(), fabric.rank, fabric.ledger.included))
                replicas.spread()
                if stagger:
                    replicas.read(out=x)
        return applied

    network = AdversarialNetwork(latency=1e-9)
    order = sorted(chain.from_iterable(World(size, network).run(work)))
    stale = [t - included for t, (_, _, included) in enumerate(order)]
    first, later = stale[:size], stale[size:]
    assert first == list(range(size))
    expected = [size - 1] * size if stagger else list(range(size))
    assert later == expected * (rounds - 1)


@pytest.mark.slow
def test_only_straggler_gradients_are_very_stale() -> None:
    """S_max is about s (n - 1) and is due to the straggler; S_avg stays at n - 1.

    While the straggler computes one gradient, each of the other three computes ten.
    """
    records = World(4).run(
        lambda fabric: run_rank(
            fabric, "dasgd", budget=BudgetSpec(seconds=1.0), slowdown=SLOW
        )
    )
    longest = max(len(record.rows) for record in records)
    columns = {
        name: np.array(
            [
                [*record.column(name), *[np.nan] * (longest - len(record.rows))]
                for record in records
            ]
        )
        for name in ("start", "snapshot", "compute", "injected", "samples", "included")
    }
    slow, *others = staleness("sets", columns)
    # the others finish before its last gradient does
    result = slow[np.isfinite(slow)][:-1]
    np.testing.assert_allclose(result, 10 * 3, rtol=0, atol=3)
    # two fast peers' simultaneous and previous gradients, and the straggler's
    assert np.nanmax(others) <= 2 * 2 + 1
    # n - 1, and on average one of the two simultaneous gradients
    assert np.nanmean([slow, *others]) == pytest.approx(3 + 1, rel=0.05)


# --- no blocking


@for_each_period
def test_straggler_does_not_slow_other_workers(every: int) -> None:
    slow, *others = World(4).run(
        lambda fabric: run_rank(
            fabric, "dasgd", steps=20, settings={"every": every}, slowdown=SLOW
        )
    )
    for record in others:
        # updating and reading the local replica takes about a microsecond
        np.testing.assert_allclose(record.column("duration"), COMPUTE, rtol=1e-3)
    np.testing.assert_allclose(slow.column("duration"), 10 * COMPUTE, rtol=1e-3)


def test_slow_network_grows_sums_without_blocking_compute() -> None:
    """A message takes 100 gradient times, so few are sent, but no gradient is lost."""
    size, steps = 3, 1000
    records = World(size, AdversarialNetwork(latency=100 * COMPUTE)).run(
        lambda fabric: run_rank(fabric, "dasgd", steps=steps)
    )
    expected = initial_model(0) - 0.1 / size * sum(
        record.gradient_sum for record in records
    )
    for record in records:
        assert record.column("waiting").sum() == record.column("transfer").sum() == 0.0
        np.testing.assert_allclose(record.column("duration"), COMPUTE, rtol=1e-3)
        assert record.column("overlapped").sum() > 0.0
        # each of the two peers costs one latency for the data and one for the count:
        # 400 gradient times. So two or three sums are sent, and the remainder at the
        # end.
        assert set(record.exchanges.values()) <= {3, 4}
        # rounding error of a thousand sums
        np.testing.assert_allclose(record.final, expected, rtol=0, atol=1e-12)


def test_delivered_counts_gradients_received_by_all() -> None:
    """Announcement, data and acknowledgment take 3 s each; a gradient takes 2 s."""

    def work(fabric: VirtualFabric) -> list[float]:
        x, delivered = np.zeros(1), []
        with SumReplicas(fabric, x) as replicas:
            for _ in range(7):
                fabric.pause(2.0)
                replicas.add(np.ones(1))
                replicas.spread()
                replicas.read(out=x)
                delivered.append(fabric.ledger.delivered)
        return delivered

    # One gradient is sent at 2 s, is acknowledged at 11 s and is recorded at 12 s.
    for delivered in World(2, AdversarialNetwork(latency=3.0)).run(work):
        assert delivered == [0] * 5 + [1] * 2


# --- traffic


@for_each_period
def test_traffic_is_n_minus_one_over_k_models_per_gradient(
    world: Ranks, size: int, every: int
) -> None:
    """This holds exactly on a fast network, and is an upper bound on any network."""
    records, _ = run_and_drain(world, size, every)
    nbytes = records[0].final.nbytes
    messages = -(-STEPS // (every or size))  # the last carries the remainder
    for rank, record in enumerate(records):
        assert rank not in record.exchanges
        others = set(range(size)) - {rank}
        assert record.exchanges.keys() == others
        assert max(record.exchanges.values(), default=0) <= messages
        if world.kind == "virtual":
            assert all(count == messages for count in record.exchanges.values())
        received = sum(records[other].exchanges[rank] for other in others)
        sent = sum(record.exchanges.values())
        # traffic after the last step is not attributed to any step
        for direction, all_of_them in (("out", sent), ("in", received)):
            attributed = record.column(f"messages_{direction}").sum()
            late = (2 if direction == "out" else messages) * len(others)
            assert all_of_them - late <= attributed <= all_of_them
            assert record.column(f"bytes_{direction}").sum() == attributed * nbytes
