"""The batch sizes that are warmed up are those that balancing chooses."""

import numpy as np
import pytest

from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.collective.batch_shares import Balancer
from dsgd_bench.problems import PROBLEMS
from dsgd_bench.trial.batch_sizes import expected_batch_sizes

PROBLEM = PROBLEMS["message"]()


def trial_of(kind, ranks, *changes):
    changes += f"algorithm.kind={kind}", f"study.ranks={ranks}", "compute.device=cpu"
    return read_study("standard", (*changes, "slowdown.kind=constant")).trials[0]


@pytest.mark.parametrize("ranks", [2, 4, 64])
def test_every_share_of_the_balancer_is_expected(ranks):
    trial = trial_of("allreduce-balanced", ranks)
    expected = [expected_batch_sizes(trial, rank, PROBLEM) for rank in range(ranks)]
    costs = np.array([3.0] + [1.0] * (ranks - 1))
    for fixed in 0, 8, 48, 128:
        balancer, seen = Balancer(32 * ranks, ranks), set()
        for _ in range(40):
            seen.add(shares := balancer.shares)
            assert all(map(list.__contains__, expected, shares))
            balancer.record(costs * (fixed + np.array(shares)))
            balancer.adapt()
        assert len(seen) > 1
    # The slow rank's shares are those up to a quarter of the batch of two ranks.
    assert max(map(len, expected)) <= 64 // 4 + 3


def test_no_size_exceeds_the_limit():
    trial = trial_of("allreduce-balanced", 2, "algorithm.max_batch=40")
    assert expected_batch_sizes(trial, 1, PROBLEM) == [40, 39, 32]


@pytest.mark.parametrize("ranks", [2, 3])
@pytest.mark.parametrize("batch", [1, 2])
def test_the_least_batch_leaves_nothing_to_balance(ranks, batch):
    problem = PROBLEMS["mlp"](batch_norm=batch == 2)
    trial = trial_of("allreduce-balanced", ranks, f"problem.batch={batch}")
    for rank in range(ranks):
        assert expected_batch_sizes(trial, rank, problem) == [batch]


def test_other_algorithms_have_one_size():
    assert expected_batch_sizes(trial_of("sgp", 4), 0, PROBLEM) == [32]


@pytest.mark.parametrize(
    ("change", "message"),
    [("compute.device=cpu", "needs compute.device"), ("compute.device=cuda", "kind")],
)
def test_mixed_precision_needs_a_gpu_and_a_built_in_pytorch_model(change, message):
    with pytest.raises(ConfigError, match=f"compute.precision mixed .*{message}"):
        read_study("smoke", ["compute.precision=mixed", change])
