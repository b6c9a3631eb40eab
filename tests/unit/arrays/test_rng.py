"""Random streams: equal keys give equal numbers, different keys independent ones."""

from itertools import combinations

import numpy as np
import pytest

from dsgd_bench.arrays.rng import BLOCK_STEPS, StepDraws, generator

STREAM_KEYS = [
    (0, "batches", 0, 0),
    (1, "batches", 0, 0),
    (0, "slowdown", 0, 0),
    (0, "batches", 1, 0),
    (0, "batches", 0, 1),
    (2**40, "batches", 2**31, 2**40),
]


def test_same_key_gives_same_numbers() -> None:
    for key in STREAM_KEYS:
        first, again = generator(*key), generator(*key)
        np.testing.assert_array_equal(first.random(50), again.random(50))


def test_different_keys_give_different_numbers() -> None:
    numbers = [generator(*key).random(1000) for key in STREAM_KEYS]
    for one, other in combinations(numbers, 2):
        assert not np.isin(one, other).any()


def test_neighboring_steps_do_not_overlap() -> None:
    first, second = generator(0, "a", 0, 0), generator(0, "a", 0, 1)
    assert not np.isin(second.random(1000), first.random(100_000)).any()


def test_rejects_negative_seed() -> None:
    with pytest.raises(OverflowError):
        generator(-1, "batches")


def test_draws_are_independent_of_access_order() -> None:
    draws = StepDraws(3, "neighbor", 1)
    steps = [0, BLOCK_STEPS - 1, BLOCK_STEPS, 5 * BLOCK_STEPS + 7, 1]
    forward = {step: StepDraws(3, "neighbor", 1)[step] for step in steps}
    assert {step: draws[step] for step in reversed(steps)} == forward


def test_draws_are_uniform_and_differ_between_ranks() -> None:
    draws, others = StepDraws(3, "neighbor", 1), StepDraws(3, "neighbor", 2)
    this_rank = np.array([draws[step] for step in range(4000)])
    other_rank = np.array([others[step] for step in range(4000)])
    assert this_rank.min() >= 0.0
    assert this_rank.max() < 1.0
    assert len(set(this_rank)) == 4000
    # five standard deviations of a mean, and of a correlation, of 4000 numbers
    assert abs(this_rank.mean() - 0.5) < 5 / np.sqrt(12 * 4000)
    assert abs(np.corrcoef(this_rank, other_rank)[0, 1]) < 5 / np.sqrt(4000)
