"""Bucketed all-reduce: the same updates as a single all-reduce, in less time."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.errors import FabricError
from dsgd_bench.exchanges.collective.bucketed_allreduce import BucketedAllReduce
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.slow_links import SlowLinkFabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, VirtualFabric, World
from dsgd_bench.problems import Problem
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.spec.trial import OptimizerSpec, SlowdownSpec, SlowLinksSpec
from dsgd_bench.testing.harness import RankRecord, quadratic_gradient, run_rank
from tests.support.worlds import Ranks

GRADIENT_SECONDS = 0.03
"""Emulated gradient time in seconds."""

ELEMENTS = 900


def initial_model(rank: int = 0) -> np.ndarray:
    return np.sin(np.arange(float(ELEMENTS)))


def small_mlp() -> MLP:
    return MLP(
        data="generated", samples=1024, features=9, hidden=(8, 7), dtype="float64"
    )


@pytest.mark.parametrize("nbytes", [1, 400, 10**9])
def test_models_match_unbucketed_all_reduce(
    world: Ranks, size: int, nbytes: int
) -> None:
    def work(fabric: Fabric) -> tuple[RankRecord, RankRecord]:
        problem: Problem = small_mlp()
        one = run_rank(fabric, "allreduce", problem=problem)
        settings = {"bucket_bytes": nbytes}
        return one, run_rank(
            fabric, "allreduce-bucketed", problem=problem, settings=settings
        )

    for one, other in world.together(size, work):
        for expected, actual in zip(one.models, other.models, strict=True):
            if world.kind == "virtual":
                np.testing.assert_array_equal(actual, expected)
            else:  # MPI may sum a bucket in a different order than the whole vector
                np.testing.assert_allclose(actual, expected, rtol=1e-12)
        np.testing.assert_array_equal(
            other.column("bytes_out"), one.column("bytes_out")
        )


def count_buckets(nbytes: int, buckets: int = 0, first: int = 0) -> float:
    """Return the messages of a step with one hidden layer: 9 x 8 + 8, 8 x 10 + 10."""

    def work(fabric: Fabric) -> RankRecord:
        problem: Problem = MLP(
            data="generated", samples=1024, features=9, hidden=(8,), dtype="float64"
        )
        settings = {"bucket_bytes": nbytes, "buckets": buckets}
        settings["first_bucket_bytes"] = first
        return run_rank(
            fabric, "allreduce-bucketed", problem=problem, settings=settings
        )

    return float(World(2, AdversarialNetwork()).run(work)[0].column("messages_out")[0])


def test_number_of_buckets_replaces_their_size() -> None:
    assert count_buckets(1, buckets=1) == 1
    assert count_buckets(10**9, buckets=2) == 2
    assert count_buckets(10**9, buckets=1000) == 2


def test_layers_share_a_bucket_until_it_is_full() -> None:
    assert count_buckets(8 * 90) == 2
    assert count_buckets(8 * 90 + 1) == 1


def test_the_first_bucket_can_have_its_own_size() -> None:
    assert count_buckets(10**9, first=8 * 90) == 2
    assert count_buckets(1, first=8 * 90 + 1) == 1


def step_times(kind: str, transfer: float, **options: Any) -> np.ndarray:
    """Return the step times on two ranks if the all-reduce takes `transfer` seconds."""
    bandwidth = 8 * ELEMENTS / transfer
    settings = {"bucket_bytes": 1} if kind == "allreduce-bucketed" else {}

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(
            fabric,
            kind,
            start=initial_model(),
            settings=settings,
            compute=GRADIENT_SECONDS,
            **options,
        )

    walks = World(2, AdversarialNetwork(latency=0.0, bandwidth=bandwidth)).run(work)
    return np.array([walked.column("duration") for walked in walks])


def test_early_buckets_overlap_with_backward_pass() -> None:
    """Half of the gradient is ready after two thirds of the gradient time.

    In units of the gradient time, the all-reduce takes 1/2. With one bucket a step
    takes 1 + 1/2. With two, the first ends at 2/3 + 1/4, and the second starts at 1 and
    ends at 1 + 1/4.
    """
    one = step_times("allreduce", GRADIENT_SECONDS / 2)
    two = step_times("allreduce-bucketed", GRADIENT_SECONDS / 2)
    np.testing.assert_allclose(one, 1.5 * GRADIENT_SECONDS, rtol=1e-6)
    np.testing.assert_allclose(two, 1.25 * GRADIENT_SECONDS, rtol=1e-6)


def test_buckets_are_serialized_on_network() -> None:
    """Each bucket takes 1; the second waits for the first, which ends at 2/3 + 1."""
    two = step_times("allreduce-bucketed", 2 * GRADIENT_SECONDS)
    np.testing.assert_allclose(two, (2 / 3 + 2) * GRADIENT_SECONDS, rtol=1e-6)


def test_straggler_delays_every_bucket() -> None:
    """A 3x straggler has its buckets ready at times 2 and 3, and all ranks wait."""
    slow = SlowdownSpec(kind="constant", ranks=(1,), factor=3.0)
    two = step_times("allreduce-bucketed", GRADIENT_SECONDS / 2, slowdown=slow)
    np.testing.assert_allclose(two, 3.25 * GRADIENT_SECONDS, rtol=1e-6)


def test_buckets_are_serialized_on_slow_links() -> None:
    """A ring sends 2 (n - 1) / n vectors over the slow link: one vector for n = 2."""
    rate, seconds, elements = 8e6, 0.001, 1000

    def work(fabric: Fabric) -> float:
        settings = SlowLinksSpec(bandwidth=rate, seconds=seconds)
        links = SlowLinkFabric(fabric, settings)
        x = np.ones(elements)
        started = fabric.now()
        with BucketedAllReduce(links, x, 8) as ready:
            ready(slice(elements // 2, elements))
            ready(slice(0, elements // 2))
        return fabric.now() - started

    network = AdversarialNetwork(latency=0.0, bandwidth=1e15)
    for elapsed in World(2, network).run(work):
        # serialization time of all bytes, plus the latency of two messages
        expected = 8 * elements * 8 / rate + 2 * seconds
        assert elapsed == pytest.approx(expected, rel=1e-6)


def test_rejects_slices_out_of_order() -> None:
    def work(fabric: Fabric) -> None:
        with BucketedAllReduce(fabric, np.zeros(10), 8) as ready:
            ready(slice(5, 10))
            ready(slice(3, 10))

    with pytest.raises(FabricError, match=r"3 to 10.*next slice must end at 5"):
        World(1, AdversarialNetwork()).run(work)


def test_compute_time_excludes_bucket_transfers() -> None:
    def work(fabric: Fabric) -> RankRecord:
        settings = {"bucket_bytes": 1}
        return run_rank(
            fabric, "allreduce-bucketed", settings=settings, slope=quadratic_gradient
        )

    for walked in World(3, AdversarialNetwork(latency=1e-4)).run(work):
        timed = walked.column("compute") + walked.column("transfer")
        np.testing.assert_allclose(
            timed + walked.column("update"), walked.column("duration"), rtol=1e-9
        )


def test_a_large_bucket_travels_in_pieces() -> None:
    def work(fabric: Fabric) -> tuple[np.ndarray, float]:
        x = initial_model() + 2 * fabric.rank
        buckets = BucketedAllReduce(fabric, x, 8)
        buckets.piece_bytes = 8 * 200
        with buckets as ready:
            ready(slice(310, ELEMENTS))
        return x, fabric.ledger.traffic.messages_out

    for mean, messages in World(2, AdversarialNetwork()).run(work):
        np.testing.assert_allclose(mean, initial_model() + 1, atol=1e-15)
        assert messages == 3 + 2


def test_a_source_serves_one_average() -> None:
    def work(fabric: Fabric) -> tuple[np.ndarray, np.ndarray]:
        x = np.zeros(ELEMENTS)
        buckets = BucketedAllReduce(fabric, x, 8 * 400)
        buckets.piece_bytes, buckets.source = 8 * 200, initial_model() + 2 * fabric.rank
        with buckets as ready:
            ready(slice(ELEMENTS - 10, ELEMENTS))
        first = x.copy()
        x[:] = 2 * fabric.rank
        with buckets:
            pass
        return first, x

    for first, second in World(2, AdversarialNetwork()).run(work):
        np.testing.assert_allclose(first, initial_model() + 1, atol=1e-15)
        np.testing.assert_array_equal(second, 1)


@pytest.mark.parametrize("kind", ["sgd", "adam"])
def test_division_within_the_update_gives_the_same_bits(kind, monkeypatch):
    optimizer = OptimizerSpec(kind, momentum=0.9 * (kind == "sgd"), weight_decay=0.01)

    def models(algorithm):
        return World(3).run(
            lambda f: run_rank(f, algorithm, optimizer=optimizer).models
        )

    expected = models("allreduce")
    monkeypatch.setattr(VirtualFabric, "averaging", None)  # which would divide
    np.testing.assert_array_equal(models("allreduce-bucketed"), expected)
