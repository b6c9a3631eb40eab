"""The timer of staging, and the part of it that a trace records."""

from types import SimpleNamespace

import numpy as np

from dsgd_bench.fabric.staging_timer import StagingTimer
from dsgd_bench.fabric.step_timers import StepTimers
from tests.support.gpu import mock_gpu


class Clock:
    time = 0.0

    def __call__(self):
        return self.time


def test_concurrent_work_counts_once():
    timer = StagingTimer(clock := Clock())
    with timer:
        clock.time = 1
        with timer:
            clock.time = 3
        clock.time = 4
        assert timer.read() == 4
    clock.time = 10
    assert timer.read() == 4


def test_reserved_intervals_count_as_they_pass():
    timer = StagingTimer(clock := Clock())
    for interval in (0, 2), (1, 3), (1, 2), (5, 9):
        timer.add(*interval)
    clock.time = 6
    assert timer.read() == 3 + 1


def test_only_the_staging_within_steps_is_recorded():
    ledger = StepTimers(clock := Clock())
    ledger.open()
    assert "staging" not in ledger.drained()

    def stage(seconds):
        with ledger.time_staging():
            clock.time += seconds

    stage(1)
    ledger.open()
    stage(2)
    ledger.close_step(loss=0.0, samples=1)
    stage(4)
    ledger.reopen()
    stage(8)
    ledger.close_step(loss=0.0, samples=1)
    stage(16)
    assert ledger.drained()["staging"] == 2 + 8


def test_the_copies_of_a_gpu_are_timed_and_the_network_is_not(monkeypatch):
    timer = StagingTimer(clock := Clock())

    def taking(seconds, result=None):
        def run(*_):
            clock.time += seconds
            return result

        return run

    with mock_gpu.installed():
        from dsgd_bench.fabric.gpu import staging

        x, host = mock_gpu.Gpu().put(np.zeros(4)), np.zeros(4)
        monkeypatch.setattr(staging.memory, "start_side_copy", lambda *_: taking(10))
        window = SimpleNamespace(memory=host, put=taking(1000))
        staging.MappedWindow(window, timer).put(x, 1, slice(0, 4))
        wait = staging.GpuBus(timer).uploading(host, x)
        clock.time += 1000
        wait()
    assert timer.read() == (2 + 1) * 10  # two chunks, and the upload
