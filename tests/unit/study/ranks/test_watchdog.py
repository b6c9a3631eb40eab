"""Hang detection, both inside a rank and in the process that launched it."""

import os
import queue
import signal
import subprocess
import sys
import textwrap
import time
from pathlib import Path
from unittest import mock

import pytest

from dsgd_bench.errors import HangError
from dsgd_bench.study.ranks import watchdog
from dsgd_bench.study.ranks.watchdog import HeartbeatMonitor, StallTimer


class Clock:
    """A manually advanced clock."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        monkeypatch.setattr(time, "monotonic", lambda: self.now)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    return Clock(monkeypatch)


def test_stall_timer_resets_when_the_value_changes(clock):
    stall_timer = StallTimer()
    for second in range(1, 6):
        clock.now = float(second)
        stall_timer("same")
    assert stall_timer("same") == pytest.approx(4.0)
    assert stall_timer("other") == 0.0


def test_stall_timer_ignores_time_spent_suspended(clock):
    stall_timer = StallTimer()
    stall_timer("same")
    clock.now = 3600.0
    assert stall_timer("same") <= 2 * watchdog.POLL_SECONDS


def poll_for(clock, monitor, seconds: float) -> None:
    """Advance the clock by `seconds`, polling the listener once per second."""
    for _ in range(int(seconds)):
        clock.now += 1.0
        monitor()


def test_monitor_times_out_later_than_the_rank_watchdog(clock, tmp_path):
    job = tmp_path / "job"
    job.touch()
    monitor = HeartbeatMonitor(20.0, job)
    poll_for(clock, monitor, 20.0 + watchdog.MONITOR_MARGIN_SECONDS - 1)
    with pytest.raises(HangError, match="no heartbeat for 30 s"):
        poll_for(clock, monitor, 5.0)


def test_heartbeat_and_log_growth_reset_the_monitor(clock, tmp_path):
    job, log = tmp_path / "job", tmp_path / "log"
    job.touch()
    monitor = HeartbeatMonitor(5.0, job, log)
    for turn in range(10):
        poll_for(clock, monitor, 14.0)
        if turn % 2:
            os.utime(job, (turn, turn))
        else:
            log.write_text("x" * (turn + 1))


def test_monitor_timeout_is_short_once_the_outcome_is_recorded(clock, tmp_path):
    job = tmp_path / "job"
    job.touch()
    monitor = HeartbeatMonitor(1000.0, job, has_outcome=lambda: True)
    with pytest.raises(HangError):
        poll_for(clock, monitor, watchdog.SHUTDOWN_SECONDS + 2)


def test_monitor_waits_longer_for_the_first_heartbeat(clock, tmp_path):
    heartbeat_file = tmp_path / "beat"
    heartbeat_file.touch()
    monitor = HeartbeatMonitor(5.0, heartbeat_file, initial_timeout=100.0)
    poll_for(clock, monitor, 90.0)
    os.utime(heartbeat_file, (1, 1))
    poll_for(clock, monitor, 14.0)
    with pytest.raises(HangError):
        poll_for(clock, monitor, 4.0)


def run_script(script: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", textwrap.dedent(script), *map(str, arguments)],
        check=False,
        capture_output=True,
        text=True,
        timeout=60,
    )


@pytest.mark.slow
def test_stalled_rank_dumps_its_stacks_and_aborts(tmp_path):
    done = run_script(
        """
        import os, time
        from dsgd_bench.study.ranks import watchdog
        def end(sentence):
            print(sentence, flush=True)
            os._exit(7)
        with watchdog.Watchdog(0.4, lambda: 0, end, "rank 3"):
            time.sleep(60)
        """
    )
    assert done.returncode == 7
    assert "rank 3 has made no progress for 0.4 s: the stack traces" in done.stdout
    assert "whether it waits for another rank" in done.stdout
    assert "most recent call first" in done.stderr


def test_rank_exits_if_no_python_thread_can_run():
    """The GIL is held throughout, as during MPI_Init and MPI_Finalize."""
    done = run_script(
        """
        import ctypes
        from dsgd_bench.study.ranks import watchdog
        watchdog.LAST_RESORT_SECONDS = 0.5
        with watchdog.Watchdog(0.4, lambda: 0, print, "rank 3"):
            ctypes.PyDLL(None).sleep(60)
        """
    )
    assert done.returncode == 1
    assert "Timeout" in done.stderr


@pytest.mark.slow
def test_monitored_rank_survives_being_suspended():
    done = run_script(
        """
        import os, signal, subprocess, time
        from dsgd_bench.study.ranks import watchdog
        watchdog.LAST_RESORT_SECONDS = 0.1
        signs = iter(range(10**6))
        with watchdog.Watchdog(0.4, lambda: next(signs), print, "rank 3") as dog:
            dog.last_resort = False
            dog.reconfigure(0.4, lambda: next(signs), print, "rank 3")
            subprocess.Popen(["sh", "-c", f"sleep 1.5; kill -CONT {os.getpid()}"])
            os.kill(os.getpid(), signal.SIGSTOP)
            time.sleep(0.5)
        print("goes on")
        """
    )
    assert (done.returncode, done.stdout) == (0, "goes on\n"), done.stderr


def test_kernel_kills_a_process_that_hangs_at_shutdown():
    done = run_script(
        """
        import ctypes, faulthandler
        from dsgd_bench.study.ranks import watchdog
        watchdog.kill_after(0.5)
        ctypes.PyDLL(None).sleep(60)
        """
    )
    assert done.returncode == -signal.SIGALRM


def test_watchdog_touches_the_heartbeat_file(tmp_path):
    heartbeat_file = tmp_path / "beat"
    heartbeat_file.touch()
    os.utime(heartbeat_file, (1, 1))
    progress_values = iter(range(1000))
    with watchdog.Watchdog(
        0.2,
        lambda: next(progress_values),
        print,
        "rank 0",
        heartbeat_file=heartbeat_file,
    ):
        first = Path(heartbeat_file).stat().st_mtime_ns
        end = time.monotonic() + 20
        while (
            Path(heartbeat_file).stat().st_mtime_ns == first and time.monotonic() < end
        ):
            time.sleep(0.02)
    assert Path(heartbeat_file).stat().st_mtime_ns > first > 10**9


def test_the_set_up_has_a_longer_timeout_which_still_ends_a_hang(monkeypatch):
    monkeypatch.setattr(watchdog, "STACK_DUMP_SECONDS", 0.0)
    monkeypatch.setattr(watchdog, "faulthandler", mock.Mock())
    messages = queue.Queue()
    dog = watchdog.Watchdog(0.02, lambda: 0, messages.put, "rank 0")
    with dog.allow_setup(), dog:
        assert "no progress for 0.6 s" in messages.get(timeout=60)

    dog = watchdog.Watchdog(0.02, lambda: 0, messages.put, "rank 0")
    with dog.allow_setup():
        pass
    with dog:
        assert "no progress for 0.02 s" in messages.get(timeout=60)
