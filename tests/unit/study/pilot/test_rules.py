"""The pilot's rules, on loss curves with a known edge of stability."""

import math

import numpy as np
import pytest

from dsgd_bench.study.pilot.rules import LossCurve, NoAnswerError, choose, find_floor

PROGRESS = np.linspace(0, 1, 25)


def training(edge=1.0, *, alone=math.inf, floor=0.2, speed=8.0, target=-math.inf):
    """Return runs that approach `floor` exponentially, and diverge above an edge."""

    def train(lr, length, _seed, *, is_alone=False):
        losses = floor + (1 - floor) * np.exp(-speed * lr / edge * length * PROGRESS)
        if lr > edge or (is_alone and lr > alone):
            losses[1:] = math.inf
        reached_at = min(PROGRESS[losses <= target], default=math.inf)
        return LossCurve(PROGRESS, losses, reached_at)

    return train


def choose_open(train, lr=None):
    return choose(train, lr, has_target=False, has_budget=False)


@pytest.mark.parametrize("edge", [2.0**-24, 2.0**-7, 1.0, 8.0])
@pytest.mark.parametrize("floor", [-5.0, 0.0, 0.9])
def test_half_the_best_rate_reaches_the_target_in_half_the_budget(edge, floor):
    choice = choose_open(training(edge, floor=floor))
    assert choice.lr == edge / 2
    assert choice.target - floor == pytest.approx((1 - floor) / math.e**2, rel=0.05)


def test_the_rate_is_stable_with_the_batch_of_one_worker():
    assert choose_open(training(alone=0.2)).lr == 0.125


def test_a_search_with_a_start_tries_no_distant_rate():
    tried = []

    def train(lr, *arguments, **options):
        tried.append(lr)
        return training(0.004)(lr, *arguments, **options)

    choice = choose(train, None, has_target=False, has_budget=False, start_lr=0.001)
    assert (choice.lr, min(tried), max(tried)) == (0.002, 0.0005, 0.008)


def test_a_given_rate_stands():
    assert choose_open(training(), 0.03).lr == 0.03


@pytest.mark.parametrize(
    ("train", "lr", "message"),
    [
        (training(speed=0.0), None, "does not fall at any"),
        (training(speed=0.0), 0.1, "does not fall at any"),
        (training(floor=0.0, speed=200.0), None, "zero after a few steps"),
        (training(), 3.0, r"diverges at optimizer\.lr = 3.*uses 0\.5"),
        (training(), 1e-6, r"does not learn at optimizer\.lr = 1e-06.*uses 0\.5"),
    ],
)
def test_a_problem_without_an_answer_is_rejected(train, lr, message):
    with pytest.raises(NoAnswerError, match=message):
        choose_open(train, lr)


def test_a_steep_fall_of_an_unscaled_loss_is_not_zero():
    def train(*arguments, **options):
        curve = training(floor=1e-4, speed=200.0)(*arguments, **options)
        return LossCurve(PROGRESS, 1e6 * curve.losses)

    assert not choose_open(train).warning


def sampled_training(speed, error):
    """Return runs whose seeds' samples shift the loss by -0.01, 0 and 0.01."""

    def train(lr, length, seed, **options):
        curve = training(speed=speed)(lr, length, seed, **options)
        shift = 0.01 * (seed - 1) if seed >= 0 else 0.0
        return LossCurve(PROGRESS, curve.losses + shift, error=error)

    return train


@pytest.mark.parametrize(
    ("error", "margin"), [(0.0, 0.0), (0.004, 0.008), (math.nan, 0.02)]
)
def test_one_evaluation_batch_gets_its_margin_from_the_seeds(error, margin):
    train = sampled_training(100.0, error)
    full = [train(1.0, 1, seed) for seed in range(3)]
    assert find_floor(full) == pytest.approx(0.21 + margin)


@pytest.mark.parametrize("target_at", [0.0, 0.4, 0.99])
@pytest.mark.parametrize(("speed", "is_on_plateau"), [(3.0, False), (100.0, True)])
def test_a_target_on_a_plateau_is_noticed(speed, is_on_plateau, target_at):
    train = sampled_training(speed, math.nan)
    choice = choose(train, 1.0, has_target=False, has_budget=True, target_at=target_at)
    assert choice.is_on_plateau == is_on_plateau
    assert choice.target > 0.21 + 2 * 0.008  # the deviation of the four seeds


def test_only_an_open_budget_grows_for_a_hard_target():
    train = training(floor=0.0, target=math.exp(-6))  # met after 1.5 budgets
    grown = choose(train, None, has_target=True, has_budget=False)
    assert (grown.target, grown.budget_factor, grown.warning) == (None, 4, "")
    fixed = choose(train, None, has_target=True, has_budget=True)
    assert fixed.budget_factor == 1
    assert "misses measure.target" in fixed.warning
