"""Data sharding: partitioning, sample order and determinism."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import rng
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import Batches
from dsgd_bench.problems.logistic import Logistic
from dsgd_bench.problems.message import MessageProblem
from dsgd_bench.problems.shards import partition_dirichlet
from dsgd_bench.problems.softmax import Softmax

RANKS = [1, 2, 3, 4, 5, 8]


@pytest.fixture(scope="module")
def labeled_problem() -> Softmax:
    return Softmax(data="generated", samples=500, features=2, classes=5)


def batches_of_all_ranks(
    problem: Any, ranks: int, batch: int, **options: Any
) -> list[Batches]:
    return [
        Batches(problem, ranks=ranks, rank=rank, batch=batch, **options)
        for rank in range(ranks)
    ]


@pytest.mark.parametrize("ranks", RANKS)
def test_round_of_n_ranks_equals_one_large_batch(ranks: int) -> None:
    problem = MessageProblem(samples=203)
    many = batches_of_all_ranks(problem, ranks, 7, seed=5)
    (single,) = batches_of_all_ranks(problem, 1, 7 * ranks, seed=5)
    assert single.rounds == many[0].rounds
    for step in range(2 * single.rounds + 1):
        together = np.concatenate([batches.indices(step) for batches in many])
        np.testing.assert_array_equal(together, single.indices(step))


@pytest.mark.parametrize("ranks", RANKS)
def test_epoch_has_every_sample_once(ranks: int) -> None:
    batches = batches_of_all_ranks(MessageProblem(samples=ranks * 24), ranks, 8)
    assert batches[0].rounds == 3
    for epoch in range(2):
        seen = [b.indices(3 * epoch + k) for b in batches for k in range(3)]
        assert sorted(np.concatenate(seen)) == list(range(ranks * 24))


def test_the_remainder_of_an_epoch_is_dropped() -> None:
    batches = batches_of_all_ranks(MessageProblem(samples=29), 2, 5)
    seen = np.concatenate([b.indices(k) for b in batches for k in range(2)])
    assert batches[0].rounds == 2
    assert len(np.unique(seen)) == 20


def test_every_epoch_is_reshuffled() -> None:
    (batches,) = batches_of_all_ranks(MessageProblem(samples=64), 1, 64)
    assert not np.array_equal(batches.indices(0), batches.indices(1))


@pytest.mark.parametrize("by", ["even", "dirichlet"])
def test_batch_depends_only_on_seed_rank_and_step(
    labeled_problem: Softmax, by: str
) -> None:
    steps = [0, 17, 3, 400, 17, 0]
    make = [
        Batches(labeled_problem, ranks=3, rank=1, batch=8, shards_by=by, seed=s)
        for s in (1, 2)
    ]
    first = [make[0].indices(step).copy() for step in steps]
    for step, expected in zip(steps, first, strict=True):
        fresh = Batches(labeled_problem, ranks=3, rank=1, batch=8, shards_by=by, seed=1)
        np.testing.assert_array_equal(fresh.indices(step), expected)
    assert not np.array_equal(first[0], make[1].indices(0))


@pytest.mark.parametrize("by", ["even", "dirichlet"])
def test_batch_is_read_only_view(labeled_problem: Softmax, by: str) -> None:
    batch = Batches(labeled_problem, ranks=2, rank=0, batch=8, shards_by=by).indices(1)
    assert batch.shape == (8,)
    assert batch.dtype == np.intp
    assert batch.base is not None
    assert not batch.flags.writeable


@pytest.mark.parametrize("alpha", [0.01, 0.1, 1.0, 100.0])
@pytest.mark.parametrize("ranks", [1, 3, 8, 100])
def test_dirichlet_shards_are_a_non_empty_partition(ranks: int, alpha: float) -> None:
    labels = np.arange(300) % 10
    shards = partition_dirichlet(labels, ranks, alpha, rng.generator(0, "shards"))
    assert len(shards) == ranks
    assert min(len(shard) for shard in shards) >= 1
    assert sorted(np.concatenate(shards)) == list(range(300))


def test_one_sample_per_rank_if_counts_are_equal() -> None:
    shards = partition_dirichlet(np.arange(20) % 2, 20, 0.1, rng.generator(0, "shards"))
    assert [len(shard) for shard in shards] == [1] * 20


@pytest.mark.parametrize(
    ("alpha", "low", "high"), [(0.1, 0.6, 1.0), (1000.0, 0.1, 0.2)]
)
def test_small_alpha_concentrates_classes(
    alpha: float, low: float, high: float
) -> None:
    # With 8 ranks an even share is 0.125. The mean largest share of a symmetric
    # Dirichlet distribution over 8 is 0.71 at alpha = 0.1 and 0.131 at alpha = 1000.
    labels = np.arange(40_000) % 40
    shards = partition_dirichlet(labels, 8, alpha, rng.generator(0, "shards"))
    counts = np.array([np.bincount(labels[shard], minlength=40) for shard in shards])
    assert low < (counts.max(axis=0) / 1000).mean() < high


def test_rank_sees_exactly_its_dirichlet_shard(
    labeled_problem: Softmax,
) -> None:
    labels = labeled_problem.labels
    if labels is None:
        pytest.fail("generated data has classes")
    shards = partition_dirichlet(labels, 3, 1.0, rng.generator(4, "shards"))
    for rank, batches in enumerate(
        batches_of_all_ranks(
            labeled_problem, 3, 8, shards_by="dirichlet", alpha=1.0, seed=4
        )
    ):
        seen = np.concatenate([batches.indices(step) for step in range(500)])
        np.testing.assert_array_equal(np.unique(seen), shards[rank])
        local = len(shards[rank]) // 8
        once = np.concatenate([batches.indices(step) for step in range(local)])
        assert len(np.unique(once)) == local * 8


def test_a_shard_smaller_than_a_batch_is_repeated_evenly() -> None:
    problem = Softmax(data="generated", samples=20, features=2, classes=2)
    for batches in batches_of_all_ranks(
        problem, 20, 8, shards_by="dirichlet", alpha=0.1
    ):
        assert len(np.unique(batches.indices(3))) == 1
    (batches,) = batches_of_all_ranks(problem, 1, 50, shards_by="dirichlet")
    assert set(np.bincount(batches.indices(0), minlength=20)) == {2, 3}


@pytest.mark.parametrize(
    ("problem", "requested", "message"),
    [
        (
            MessageProblem(samples=63),
            {},
            "4 ranks .* = 16 need 64 .* has 63.* at most 15",
        ),
        (MessageProblem(), {"shards_by": "dirichlet"}, "needs samples with classes"),
        (MessageProblem(), {"shards_by": "random"}, "even, dirichlet"),
        (Softmax(), {"shards_by": "dirichlet", "alpha": 0.0}, "alpha.*positive"),
        (Softmax(), {"shards_by": "dirichlet", "ranks": 1537}, "1537 ranks"),
        (MessageProblem(), {"batch": 0}, "batch is 0"),
    ],
)
def test_rejects_invalid_sharding(
    problem: Any, requested: dict[str, Any], message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        Batches(problem, **{"ranks": 4, "rank": 0, "batch": 16, **requested})


def shards_of(problem: Logistic, shards_by: str) -> list[Batches]:
    """Return the batches of four ranks."""
    return [
        Batches(problem, ranks=4, rank=rank, batch=32, shards_by=shards_by, alpha=0.2)
        for rank in range(4)
    ]


def test_iid_epoch_of_libsvm_data_has_every_sample_once() -> None:
    problem = Logistic()
    shards = shards_of(problem, "even")
    seen = [s.indices(k) for s in shards for k in range(s.rounds)]
    assert sorted(np.concatenate(seen)) == list(range(problem.samples))


def test_non_iid_shards_partition_logistic_samples() -> None:
    problem = Logistic()
    parts = [s._shard for s in shards_of(problem, "dirichlet")]
    assert sorted(np.concatenate(parts)) == list(range(problem.samples))
    # an IID split gives about 0.5 per shard, with a standard deviation of 0.03
    odd = [problem.labels[part].mean() for part in parts]
    assert max(odd) - min(odd) > 0.3
