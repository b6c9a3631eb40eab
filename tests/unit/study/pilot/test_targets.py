"""The pilot's target and its doubts, on piecewise linear loss curves."""

import math

import numpy as np
import pytest

from dsgd_bench.study.pilot import baseline, rules
from dsgd_bench.study.pilot.rules import LossCurve, NoAnswerError
from dsgd_bench.study.stacked.curves import Curve


def make_curve(points, reached_at=math.inf):
    """Return a curve, given the loss at each fraction of the run."""
    return LossCurve(np.array([*points]), np.array([*points.values()]), reached_at)


@pytest.mark.parametrize(
    ("initial", "final", "has_fallen"),
    [(10, 9.79, True), (10, 9.81, False), (-10, -10.21, True), (-10, -10.19, False)],
)
def test_a_loss_must_fall_by_2_percent(initial, final, has_fallen):
    assert make_curve({0: initial, 1: final}).has_fallen == has_fallen


@pytest.mark.parametrize(
    ("initial", "progress", "loss", "is_trivial"),
    [
        (2.0, 0.083, 0.0099, True),
        (2.0, 0.084, 0.0099, False),
        (2.0, 0.083, 0.0101, False),
        (0.1, 0.083, 0.0029, True),  # 3 % of a small initial loss
        (0.1, 0.083, 0.0031, False),
        (2.0, 0.083, -1.0, False),
    ],
)
def test_a_loss_of_zero_within_a_twelfth_is_rejected(
    initial, progress, loss, is_trivial
):
    curve = make_curve({0: initial, progress: loss, 1: loss})
    rules.reject_trivial([curve, make_curve({0: 2.0, 1: 1.0})])
    if is_trivial:
        with pytest.raises(NoAnswerError):
            rules.reject_trivial([curve])
    else:
        rules.reject_trivial([curve])


@pytest.mark.parametrize(
    ("progress", "loss", "warns"),
    [(0.25, 0.029, True), (0.26, 0.029, False), (0.25, 0.031, False)],
)
def test_a_loss_near_zero_within_a_quarter_is_doubted(progress, loss, warns):
    curve = make_curve({0: 2.0, progress: loss, 1: loss})
    assert bool(rules.doubt_task([curve], math.inf)) == warns


@pytest.mark.parametrize(("median", "warns"), [(0.979, False), (0.981, True)])
def test_the_median_seed_must_beat_guessing_by_2_percent(median, warns):
    curves = [make_curve({0: 2.0, 1: final}) for final in (0.5, median, 1.9)]
    assert bool(rules.doubt_task(curves, guess_loss=1.0)) == warns


@pytest.mark.parametrize(
    ("short", "early", "target"),
    [
        (4.0, 8.0, 4.0),  # the worst short run
        (4.0, 3.0, 3.0),  # but not a loss that is met within a sixth of the budget
        (1.1, 8.0, 1.3),  # 3 % of the fall above the worst final loss
        (4.0, 1.1, 1.3),
        (1.2, 1.1, 1.2),
        (0.5, 0.5, 1.01),  # and at least 0.1 %
    ],
)
def test_a_shared_target_is_neither_early_nor_near_the_final_loss(short, early, target):
    def train(_lr, length, seed, **_):
        luck = 0.0 if seed == 1 else 0.05
        if length < 1:
            return make_curve({0: 11.0, 1: short - luck})
        return make_curve({0: 11.0, 0.16: early + luck, 0.17: 1.0, 1: 1.0 - 20 * luck})

    choice = rules.choose(train, 0.1, has_target=False, has_budget=True)
    assert choice.target == pytest.approx(target)


@pytest.mark.parametrize("worst_seed", [0, 2, rules.DEFAULT_SEED])
@pytest.mark.parametrize(("progress", "target"), [(0.25, 8.5), (1.0, 1.01)])
def test_a_target_after_given_steps_suits_the_worst_seed(worst_seed, progress, target):
    def train(_lr, _length, seed, **_):
        return make_curve({0: 11.0, 1: 1.0 if seed == worst_seed else -9.0})

    options = {"has_target": False, "has_budget": True, "target_at": progress}
    assert rules.choose(train, 0.1, **options).target == pytest.approx(target)


@pytest.mark.parametrize(
    ("budgets", "factor"), [(0.5, 1), (0.51, 2), (1.01, 4), (2.01, 8), (7.9, 8), (9, 1)]
)
def test_the_slowest_seed_must_meet_a_written_target_in_half_the_budget(
    budgets, factor
):
    def train(_lr, length, seed, **_):
        needed = budgets if seed == 2 else 0.1
        reached_at = needed / length if needed <= length else math.inf
        return make_curve({0: 2.0, 1: 1.0}, reached_at)

    choice = rules.choose(train, 0.1, has_target=True, has_budget=False)
    assert (choice.budget_factor, bool(choice.warning)) == (factor, budgets > 8)


@pytest.mark.parametrize(
    ("slowest", "floor", "target"),
    [
        (4.0, 1.0, 5.0),  # the median after 10 intervals
        (5.5, 1.0, 5.5),  # the slowest seed after 13
        (4.0, 6.0, 6.01),  # 0.1 % of the least fall above the floor
    ],
)
def test_the_target_is_the_median_loss_unless_a_seed_would_miss_it(
    slowest, floor, target
):
    epochs = [0, 18, 20, 22, 24, 26, 28, 48]
    curves = [
        Curve(epochs, [11, 9, 4.5, 3, 3, 3.0, 2, -9]),
        Curve(epochs, [11, 9, 5.0, 4, 4, 3.5, 2, -9]),
        Curve(epochs, [11, 9, 8.0, 7, 7, slowest, 2, 1]),
    ]
    assert baseline.choose_target(curves, 2.0, floor) == pytest.approx(target)


def test_a_shared_target_is_not_met_early_by_any_seed():
    short = [make_curve({0: 11.0, 1: 6.0})]
    full = [make_curve({0: 11.0, 0.16: early, 1: 1.0}) for early in (5.0, 3.0, 4.0)]
    assert rules._choose_target(short, full) == 3.0


def test_a_task_is_doubted_only_if_every_seed_is_soon_near_zero():
    curves = [make_curve({0: 2.0, 0.2: loss, 1: loss}) for loss in (0.0, 0.5)]
    assert not rules.doubt_task(curves, math.inf)
