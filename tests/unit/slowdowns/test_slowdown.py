"""Injected slowdowns: identical for every algorithm, with the stated distributions."""

import math

import numpy as np
import pytest

from dsgd_bench.slowdowns import KINDS, Slowdown, kind_of
from dsgd_bench.slowdowns.kinds import MAX_TAIL_FACTOR
from dsgd_bench.spec import strict
from dsgd_bench.spec.trial import SlowdownSpec

TRANSIENT = SlowdownSpec("transient", factor=6.0, probability=0.25)
HEAVY_TAILED = SlowdownSpec("heavy-tailed", factor=2.0, alpha=1.5)

STEPS = 4000


def draw_factors(spec: SlowdownSpec, seed: int = 1, rank: int = 0) -> np.ndarray:
    slowdown = Slowdown(spec, seed=seed, rank=rank)
    return np.array([slowdown.factor(step) for step in range(STEPS)])


@pytest.mark.parametrize("spec", [TRANSIENT, HEAVY_TAILED])
def test_schedule_depends_only_on_seed_rank_and_step(
    spec: SlowdownSpec,
) -> None:
    forward = draw_factors(spec)
    slowdown = Slowdown(spec, seed=1, rank=0)
    order = np.random.default_rng(0).permutation(STEPS)[:300]
    for step in order:  # query in arbitrary order, and twice
        assert slowdown.factor(int(step)) == forward[step]
        assert slowdown.factor(int(step)) == forward[step]
    assert (draw_factors(spec, seed=2) != forward).any()
    assert (draw_factors(spec, rank=1) != forward).any()


def test_no_rank_is_slow_by_default() -> None:
    assert (draw_factors(SlowdownSpec()) == 1.0).all()


@pytest.mark.parametrize("spec", [TRANSIENT, HEAVY_TAILED])
def test_only_the_chosen_ranks_are_slow(spec: SlowdownSpec) -> None:
    chosen = SlowdownSpec(
        spec.kind, (2,), spec.factor, spec.probability, alpha=spec.alpha
    )
    assert (draw_factors(chosen, rank=1) == 1.0).all()
    # the selected ranks get the same factors as when all ranks are slowed
    np.testing.assert_array_equal(
        draw_factors(chosen, rank=2), draw_factors(spec, rank=2)
    )


def test_constant_slowdown_applies_to_chosen_ranks() -> None:
    spec = SlowdownSpec("constant", (0, 3), 10.0)
    assert [draw_factors(spec, rank=rank).tolist() for rank in range(4)] == [
        [factor] * STEPS for factor in (10.0, 1.0, 1.0, 10.0)
    ]


def test_transient_frequency_matches_probability() -> None:
    slow = draw_factors(TRANSIENT) == 6.0
    assert set(draw_factors(TRANSIENT)) == {1.0, 6.0}
    # five standard deviations of a binomial distribution; the seed is fixed
    bound = 5 * math.sqrt(STEPS * 0.25 * 0.75)
    assert abs(slow.sum() - 0.25 * STEPS) < bound
    # independent from step to step: two in a row in a sixteenth of all pairs
    pairs = (slow[1:] & slow[:-1]).sum()
    assert abs(pairs - STEPS / 16) < 5 * math.sqrt(STEPS / 16 * 2)


def test_transient_with_probability_zero_or_one() -> None:
    never = SlowdownSpec("transient", factor=6.0, probability=0.0)
    always = SlowdownSpec("transient", factor=6.0, probability=1.0)
    assert (draw_factors(never) == 1.0).all()
    assert (draw_factors(always) == 6.0).all()


def test_heavy_tail_has_pareto_quantiles() -> None:
    """P(factor > 1 + t) = (1 + t)^-alpha for a factor of 2."""
    samples = draw_factors(HEAVY_TAILED)
    assert samples.min() >= 1.0
    for t in (0.5, 1.0, 3.0, 10.0):
        share = (1 + t) ** -1.5
        bound = 5 * math.sqrt(STEPS * share * (1 - share))
        assert abs((samples > 1 + t).sum() - STEPS * share) < bound


def test_heavy_tail_is_capped() -> None:
    extreme = SlowdownSpec("heavy-tailed", factor=2.0, alpha=0.1)
    assert draw_factors(extreme).max() == MAX_TAIL_FACTOR


def test_study_accepts_exactly_the_registered_kinds() -> None:
    requested, _ = strict.keys_of(SlowdownSpec)["kind"]
    assert strict.names(requested) == tuple(KINDS)


@pytest.mark.parametrize("name", KINDS)
def test_declared_properties_match_sampled_factors(name: str) -> None:
    spec = SlowdownSpec(name, factor=3.0, probability=0.25, alpha=2.5)
    kind = kind_of(spec)
    samples = np.array([draw_factors(spec, rank=rank) for rank in range(4)])
    assert samples.max() <= kind.longest
    assert kind.slows == (samples.max() > 1.0)
    assert kind.random == (np.unique(samples).size > 1)
    assert kind.constant == (None if kind.random else samples[0, 0])
    for ranks in (1, 4):
        slowest = samples[:ranks].max(axis=0)
        error = slowest.std() / math.sqrt(STEPS)
        assert abs(slowest.mean() - kind.slowest(ranks)) <= 5 * error + 0.01


@pytest.mark.parametrize("name", KINDS)
def test_a_factor_of_one_slows_nothing(name: str) -> None:
    spec = SlowdownSpec(name, factor=1.0, probability=0.25)
    assert not kind_of(spec).slows
    assert kind_of(spec).constant == 1.0
