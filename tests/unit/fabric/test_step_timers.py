"""Step timers: every second is attributed to exactly one time category."""

import math

import pytest

from dsgd_bench.fabric.columns import COLUMN_NAMES, TIME_CATEGORIES
from dsgd_bench.fabric.step_timers import StepTimers


class Clock:
    """A manually advanced clock."""

    def __init__(self) -> None:
        self.time = 100.0

    def __call__(self) -> float:
        return self.time


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def ledger(clock: Clock) -> StepTimers:
    ledger = StepTimers(clock)
    ledger.open()
    return ledger


def rows(ledger: StepTimers) -> list[dict[str, float]]:
    return [dict(zip(COLUMN_NAMES, row, strict=True)) for row in ledger.rows]


def test_step_starts_at_end_of_previous_step(clock: Clock, ledger: StepTimers) -> None:
    ends = []
    for seconds in (1.0, 0.25, 2.0):
        clock.time += seconds
        ends.append(ledger.close_step(loss=0.5, samples=4))
    assert ends == [1.0, 1.25, 3.25]
    assert [row["start"] for row in rows(ledger)] == [0.0, 1.0, 1.25]
    assert [row["duration"] for row in rows(ledger)] == [1.0, 0.25, 2.0]
    assert ledger.steps == 3


def test_time_is_attributed_to_current_step(clock: Clock, ledger: StepTimers) -> None:
    for step in range(3):
        for number, name in enumerate(TIME_CATEGORIES):
            seconds = 0.125 * (number + 1) * (step + 1)
            clock.time += seconds
            setattr(ledger.training, name, getattr(ledger.training, name) + seconds)
        ledger.close_step(loss=0.0, samples=1)
    for step, row in enumerate(rows(ledger)):
        expected = [0.125 * (k + 1) * (step + 1) for k in range(len(TIME_CATEGORIES))]
        assert [row[name] for name in TIME_CATEGORIES] == expected
        assert sum(expected) == row["duration"]


def test_ignores_time_and_traffic_before_open(
    clock: Clock,
) -> None:
    ledger = StepTimers(clock)
    ledger.training.compute = 7.0
    ledger.traffic.sent(80)
    ledger.counts["lock_retries"] = 3
    ledger.open()
    clock.time += 1.0
    ledger.close_step(loss=0.0, samples=1)
    [row] = rows(ledger)
    assert row["compute"] == 0.0
    assert row["bytes_out"] == 0
    assert not ledger.counts


def test_overlapped_time_is_not_part_of_step(ledger: StepTimers) -> None:
    ledger.overlapped.transfer += 1.0
    ledger.overlapped.waiting += 2.0
    ledger.overlapped.update += 4.0
    ledger.flushing += 8.0
    ledger.close_step(loss=0.0, samples=1)
    [row] = rows(ledger)
    assert row["overlapped"] == 7.0
    assert row["flushing"] == 8.0
    assert sum(row[name] for name in TIME_CATEGORIES) == 0.0


def test_traffic_is_attributed_to_current_step(ledger: StepTimers) -> None:
    ledger.traffic.sent(100)
    ledger.traffic.received(30, messages=3)
    ledger.close_step(loss=0.0, samples=1)
    ledger.traffic.sent(7, messages=2)
    ledger.close_step(loss=0.0, samples=1)
    first, second = rows(ledger)
    names = ("bytes_out", "bytes_in", "messages_out", "messages_in")
    assert [first[name] for name in names] == [100, 30, 1, 3]
    assert [second[name] for name in names] == [7, 0, 2, 0]


def test_collective_interval_is_reset_after_step(
    clock: Clock, ledger: StepTimers
) -> None:
    ledger.met(101.0, 102.0)
    ledger.met(104.0, 104.5)
    clock.time = 105.0
    ledger.close_step(loss=0.0, samples=1)
    ledger.close_step(loss=0.0, samples=1)
    first, second = rows(ledger)
    # spans the first entry to the last exit; counts as transfer until traces are merged
    assert (first["meeting_start"], first["meeting_end"]) == (1.0, 4.5)
    assert first["transfer"] == 1.5
    assert math.isnan(second["meeting_start"])
    assert math.isnan(second["meeting_end"])


def test_step_values_are_reset_after_step(ledger: StepTimers) -> None:
    ledger.injected_asked += 0.5
    ledger.close_step(loss=1.5, samples=32)
    ledger.close_step(loss=1.25, samples=32)
    first, second = rows(ledger)
    assert (first["injected_asked"], second["injected_asked"]) == (0.5, 0.0)
    assert (first["loss"], second["loss"]) == (1.5, 1.25)
    assert first["samples"] == 32
