"""The division of a global batch, against exhaustive search and synthetic timings."""

from itertools import product

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.collective.batch_shares import Balancer, divide_batch

EQUAL = (32, 32, 32, 32)


def changes(balancer, costs, fixed=0.0):
    """Return the shares after each change, by step, for costs by step and rank."""
    found = {}
    for step, cost in enumerate(costs):
        balancer.record(cost * (fixed + np.array(balancer.shares)))
        if balancer.adapt():
            found[step] = balancer.shares
    return found


def straggler(rank, steps, factor=4.0):
    return np.tile(np.where(np.arange(4) == rank, factor, 1.0), (steps, 1))


@pytest.mark.parametrize("seed", range(10))
def test_no_division_finishes_earlier(seed):
    random = np.random.default_rng(seed)
    speeds, limits = random.lognormal(0, 1, 3), random.integers(5, 12, 3)
    total, fixed = int(random.integers(3, 16)), random.choice([0.0, 2.5])
    allowed = [
        shares
        for shares in product(*(range(1, limit + 1) for limit in limits))
        if sum(shares) == total
    ]
    best = min(((fixed + np.array(shares)) / speeds).max() for shares in allowed)
    shares = divide_batch(total, speeds, limits, fixed)
    assert shares in allowed
    assert ((fixed + np.array(shares)) / speeds).max() == pytest.approx(best)


def test_fixed_shares_are_followed_exactly():
    assert divide_batch(130, [1, 4, 4, 4]) == (10, 40, 40, 40)


def test_fewer_samples_than_ranks_go_to_the_fastest():
    assert divide_batch(2, [1, 3, 2, 4]) == (0, 1, 0, 1)


@pytest.mark.parametrize(
    ("speeds", "limits", "message"),
    [
        ([1, 1], 4, "cannot hold a global batch of 9"),
        ([1, 1], [0, 9], "at least one per rank"),
        ([1, 1], [5, 5, 5], "3 batch size limits for 2 ranks"),
        ([1, 0], None, "must be positive"),
        ([1, float("nan")], None, "must be positive"),
    ],
)
def test_impossible_division_is_rejected(speeds, limits, message):
    with pytest.raises(ConfigError, match=message):
        divide_batch(9, speeds, limits)


@pytest.mark.parametrize("noise", ["lognormal", "pareto", "spikes"])
def test_equal_ranks_keep_equal_shares(noise):
    random, shape = np.random.default_rng(0), (1000, 4)
    costs = {
        "lognormal": random.lognormal(0, 0.3, shape),
        "pareto": 1 + random.pareto(1.5, shape),
        "spikes": 1 + 99.0 * (random.random(shape) < 0.05),
    }
    assert not changes(Balancer(128, 4), costs[noise])


def test_shares_follow_a_straggler_that_moves_and_recovers():
    costs = np.vstack([straggler(0, 50), straggler(2, 50), np.ones((50, 4))])
    assert changes(Balancer(130, 4), costs) == {
        1: (10, 40, 40, 40),
        54: (40, 40, 10, 40),
        104: (33, 33, 32, 32),
    }


@pytest.mark.parametrize("fixed", [4.0, 8.0, 32.0])
def test_fixed_part_is_learned_with_one_more_change(fixed):
    balancer = Balancer(128, 4)
    assert len(changes(balancer, straggler(0, 100), fixed)) == 2
    assert balancer.shares == divide_batch(128, [1, 4, 4, 4], fixed=fixed)
    changes(balancer, np.ones((20, 4)), fixed)
    assert balancer.shares == EQUAL


@pytest.mark.parametrize(
    ("factors", "share"),
    [
        pytest.param([4, 4], 10, id="straggler"),
        pytest.param([30, 4, 4], 10, id="straggler after a warm-up"),
        pytest.param([4], 32, id="one step"),
        pytest.param([30, 4, 1, 1], 32, id="warm-up"),
        pytest.param([1.5] * 4, 32, id="mild"),
        pytest.param([1] * 5 + [4] * 2, 32, id="later disturbance"),
    ],
)
def test_only_a_gross_and_repeated_imbalance_is_corrected_early(factors, share):
    balancer = Balancer(128, 4)
    for factor in factors:
        balancer.record([factor, 1.0, 1.05, 0.95])
        balancer.adapt()
    assert balancer.shares[0] == share


def test_limits_hold():
    balancer = Balancer(128, 4, limits=36)
    changes(balancer, straggler(0, 50))
    assert balancer.shares == (20, 36, 36, 36)


def test_missing_times_are_ignored():
    balancer = Balancer(128, 4)
    for _ in range(20):
        balancer.record([4.0, 0.0, 1.0, 1.0])
        balancer.record([4.0, np.nan, 1.0, 1.0])
    assert not balancer.adapt()


def test_state_resumes_exactly():
    costs = straggler(1, 60) * np.random.default_rng(0).lognormal(0, 0.1, (60, 4))
    first, second = Balancer(128, 4), Balancer(128, 4)
    changes(first, costs[:3], 8.0)
    second.state[:] = first.state
    assert changes(second, costs[3:], 8.0) == changes(first, costs[3:], 8.0) != {}
