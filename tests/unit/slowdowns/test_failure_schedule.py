"""Failure schedules follow their settings, and depend only on seed and rank."""

import math
from itertools import pairwise

import pytest

from dsgd_bench.slowdowns.failures import Change, FailureSchedule, daly_interval
from dsgd_bench.spec.failures import FailuresSpec


def schedule(workers=4, seed=0, **settings):
    return FailureSchedule(FailuresSpec(**settings), seed=seed, workers=workers)


def failure_times(of, rank, until=200.0):
    return [change.at for change in of.changes(until) if rank in change.failed]


def test_events_at_one_time_are_one_change():
    events = ("1,0,down", "1,2,down", "3,2,up", "3,1,down", "3,1,up", "4,0,up")
    first, second = schedule(events=events).changes(until=4)
    assert first == Change(1.0, (0, 2), (), (1, 3))
    assert second == Change(3.0, (1,), (1, 2), (1, 2, 3))


def test_worker_that_returns_and_fails_at_once_changes_nothing():
    events = ("1,0,down", "2,0,up", "2,0,down")
    assert len(list(schedule(events=events).changes())) == 1


def test_random_events_depend_only_on_seed_and_rank():
    rate = {"mean_seconds": 10.0, "away_seconds": 2.0}
    times = failure_times(schedule(4, **rate), rank=1)
    assert times == failure_times(schedule(9, **rate), rank=1)
    with_spares = failure_times(schedule(9, recovery="rollback", **rate), rank=1)
    assert with_spares == failure_times(schedule(4, mean_seconds=10.0), rank=1)
    assert times != failure_times(schedule(4, **rate), rank=2)
    assert times != failure_times(schedule(4, seed=1, **rate), rank=1)


def test_random_events_have_the_given_rate_and_availability():
    random = schedule(8, mean_seconds=30.0, away_seconds=10.0)
    changes = list(random.changes(20_000.0))
    assert random.between_failures == 5.0
    assert sum(len(each.failed) for each in changes) == pytest.approx(4000, rel=0.05)
    pairs = pairwise(changes)
    alive = sum(len(one.living) * (later.at - one.at) for one, later in pairs)
    assert alive / 20_000 == pytest.approx(8 * 30 / 40, rel=0.02)


def test_worker_without_time_away_is_replaced_at_once():
    changes = list(schedule(mean_seconds=5.0).changes(50.0))
    assert changes
    assert all(each.failed == each.returned for each in changes)
    assert {each.living for each in changes} == {(0, 1, 2, 3)}


def test_compression_divides_seconds_but_not_steps():
    settings = {"events": ("60,1,down",), "stall_seconds": 20.0, "time_compression": 10}
    fast = schedule(checkpoint_seconds=30.0, checkpoint_interval=500.0, **settings)
    assert [change.at for change in fast.changes()] == [6.0]
    assert (fast.stall_seconds, fast.restart_seconds) == (2.0, 2.0)
    assert (fast.checkpoint_seconds, fast.checkpoint_interval) == (3.0, 50.0)
    assert next(schedule(unit="steps", **settings).changes()).at == 60


@pytest.mark.parametrize(("between", "expected"), [(1440, 117), (360, 57), (15, 9.1)])
def test_interval_matches_figures_3_to_5_of_daly(between, expected):
    assert daly_interval(5, between) == pytest.approx(expected, rel=0.01)


def test_no_checkpoint_is_written_if_nothing_fails():
    assert daly_interval(5, math.inf) == math.inf
