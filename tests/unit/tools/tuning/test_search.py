"""The pattern search, on formulas in place of training."""

import math

import pytest

from dsgd_bench.spec.search_space import Linear, Log, Momentum
from dsgd_bench.tools.tuning.search import LR, MAX_EXTENSIONS, Axis, RunResult, Search

MOMENTUM, EVERY = "optimizer.momentum", "algorithm.every"
RANGES = {LR: Log(0.1 / 16, 0.8)}


def trainer(seconds_of, calls=None):
    def train(settings, seed, limit):
        if calls is not None:
            calls.append((settings, seed, limit))
        seconds = seconds_of(settings)
        return RunResult(seconds if seconds <= limit else None, 0.0)

    return train


def bowl(best):
    return lambda settings: 1 + math.log2(settings[LR] / best) ** 2


@pytest.mark.parametrize("best", [0.001, 0.03, 0.1, 0.55, 10.0])
def test_finds_the_best_learning_rate_inside_and_outside_the_range(best):
    search = Search(RANGES, trainer(bowl(best)), 24, 2)
    assert 1 / 1.2 < search.run([{LR: 0.1}]).settings[LR] / best < 1.2
    assert search.at_edge == []


@pytest.mark.parametrize(
    "candidates",
    [
        4,
        5,
        9,
        24,
        60,
    ],
)
@pytest.mark.parametrize("size", [1, 2, 3])
def test_number_of_candidates_is_independent_of_the_space(candidates, size):
    ranges = RANGES | {MOMENTUM: Momentum(scales=LR), EVERY: Log(1, 64)}
    ranges = dict(list(ranges.items())[:size])
    default = {key: {LR: 0.1, MOMENTUM: 0.0, EVERY: 8}[key] for key in ranges}
    search = Search(ranges, trainer(bowl(0.3)), candidates, 1)
    search.run([default])
    assert search.tried[0].settings == default
    assert len({repr(one.settings) for one in search.tried}) == candidates
    assert len(search.tried) == candidates


def test_small_space_ends_the_search_early():
    search = Search({EVERY: Linear(1, 3, 1, 3)}, trainer(lambda s: s[EVERY]), 24, 1)
    assert search.run([{EVERY: 2}]).settings == {EVERY: 1}
    assert len(search.tried) <= 3
    assert search.at_edge == []  # a natural bound is not worth a warning


def test_best_value_beyond_all_extensions_is_at_the_edge():
    search = Search({LR: Log(1.0, 16.0)}, trainer(lambda s: 1 / s[LR]), 40, 1)
    best = search.run([{LR: 4.0}]).settings[LR]
    assert best == pytest.approx(16.0 ** (1 + MAX_EXTENSIONS), rel=0.01)
    assert search.at_edge == [LR]


def test_range_is_never_extended_beyond_its_natural_bound():
    axis, value = Axis(Log(0.01, 0.5, maximum=1.0)), 0.5
    for _ in range(10):
        value = axis.step(value, 2.0)
    assert value == 1.0


def test_descends_when_the_default_diverges():
    def train(settings, _seed, _limit):
        if settings[LR] > 0.002:
            return RunResult(None, None, diverged=True)
        return RunResult(1 / settings[LR], 0.0)

    assert 0.001 < Search(RANGES, train, 24, 1).run([{LR: 0.1}]).settings[LR] <= 0.002


def test_diverged_candidates_count():
    search = Search(RANGES, lambda *_: RunResult(None, None, diverged=True), 8, 2)
    assert search.run([{LR: 0.1}]).times == []
    assert len(search.tried) == 8


def test_closest_candidate_wins_if_none_reaches_the_target():
    search = Search(RANGES, lambda s, *_: RunResult(None, bowl(0.4)(s)), 12, 1)
    assert search.run([{LR: 0.1}]).settings[LR] == pytest.approx(0.4, rel=0.2)


def test_slow_candidate_is_stopped_on_its_first_seed():
    calls = []
    Search(RANGES, trainer(bowl(0.1), calls), 8, 3).run([{LR: 0.1}])
    far = [call for call in calls if not 0.03 < call[0][LR] < 0.3]
    assert far
    assert all(seed == 0 and limit < 2 for _, seed, limit in far)


def test_candidate_that_is_lucky_on_the_first_seeds_does_not_win():
    def train(settings, seed, _limit):
        if settings[LR] == 0.4:
            return RunResult(0.5 if seed == 0 else 50.0, 0.0)
        return RunResult(bowl(0.2)(settings), 0.0)

    assert Search(RANGES, train, 12, 1).run([{LR: 0.4}]).settings[LR] != 0.4


def test_search_continues_from_the_best_start():
    def seconds(settings):  # a plateau gives no direction
        return bowl(0.2)(settings) + (0 if settings[EVERY] == 1 else 5)

    search = Search(RANGES | {EVERY: Log(1, 64)}, trainer(seconds), 12, 1)
    best = search.run([{LR: 0.1, EVERY: 50}, {LR: 0.1, EVERY: 1}])
    assert best.settings == {LR: pytest.approx(0.2, rel=0.2), EVERY: 1}


def test_finds_momentum_along_a_constant_effective_step_size():
    def seconds(settings):
        damping = 1 - settings[MOMENTUM]
        step = math.log2(settings[LR] / damping / 0.4)
        return 1 + 4 * step**2 + math.log2(damping / 0.125) ** 2 / 4

    search = Search(RANGES | {MOMENTUM: Momentum(scales=LR)}, trainer(seconds), 24, 1)
    assert seconds(search.run([{LR: 0.1, MOMENTUM: 0.0}]).settings) < 1.3
