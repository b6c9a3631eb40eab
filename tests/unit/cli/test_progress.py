"""Progress display of a running study."""

import queue
import re
import threading
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
from rich.progress import Progress

from dsgd_bench.analysis import run_cache
from dsgd_bench.config import read_study
from dsgd_bench.study import progress as display
from dsgd_bench.study import simulation
from dsgd_bench.study.countdown import Countdown
from dsgd_bench.study.estimates import durations
from dsgd_bench.study.progress import BarProgress
from tests.support.studies.tiny_trial import TRIAL


def test_bar_shows_evaluation_progress() -> None:
    progress = Progress()
    bar = BarProgress(progress, trials=2)
    bar.starting(TRIAL, 1, 2)
    bar.evaluating(16, 41)
    (task,) = progress.tasks
    assert task.description.endswith(", evaluated 16 of 41 points")
    assert task.completed == 0


def test_bar_names_no_trial_between_rounds(monkeypatch):
    monkeypatch.setattr(durations, "estimate_trials", lambda *_: [1.0])
    progress, countdown = Progress(), Countdown()
    countdown.expect([TRIAL])
    bar = BarProgress(progress, trials=None)
    bar.expecting(countdown)
    bar.starting(TRIAL, 1, 1)
    countdown.complete(TRIAL, has_finished=True)
    bar.ended(TRIAL, "finished")
    (task,) = progress.tasks
    assert (task.completed, task.description) == (1, "")


@pytest.mark.parametrize(("seconds", "more"), [(0.01, ""), (7.04, " (7.0 s)")])
def test_omits_the_duration_of_a_trial_run_by_another_process(
    monkeypatch, capsys, seconds, more
):
    clock = iter([0.0, 0.0, seconds])
    monkeypatch.setattr(display.time, "monotonic", lambda: next(clock))
    lines = display.LogProgress()
    lines.starting(TRIAL, 1, 2)
    lines.ended(TRIAL, "finished")
    monkeypatch.undo()
    assert capsys.readouterr().err.endswith(f"repeat 0: finished{more}\n")


def test_log_shows_the_progress_of_a_long_simulation(monkeypatch):
    written = queue.Queue()
    monkeypatch.setattr(display, "LOG_INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(display.printing, "print_stderr", written.put)
    progress: Any = SimpleNamespace(
        trial=TRIAL, fraction_done=0.25, time=2.0, steps=5000, steps_per_second=80.0
    )
    before, lines = set(threading.enumerate()), display.LogProgress()
    lines.starting(TRIAL, 1, 2)
    lines.running(progress)
    (watching,) = set(threading.enumerate()) - before
    first = written.get(timeout=30)
    lines.ended(TRIAL, "finished")
    watching.join(30)
    assert first.startswith("[1/2] allreduce")
    assert first.endswith(": 25% done, 2 virtual s, 5,000 steps, 80 steps/s")
    assert not watching.is_alive()


def test_long_label_does_not_truncate_the_counters(monkeypatch, capsys):
    for name, value in {"FORCE_COLOR": "1", "TERM": "xterm", "COLUMNS": "60"}.items():
        monkeypatch.setenv(name, value)
    with display.show_task_progress(12, silent=False) as finished:
        finished("a long label " * 10)
    last_frame = capsys.readouterr().err.rpartition("\r")[2]
    assert "1/12" in last_frame
    assert not re.search(r"\d:\d\d", last_frame)  # the only time is the time left
    assert "a long label" in last_frame


def test_log_shows_the_progress_of_a_long_trial_on_mpi(monkeypatch):
    written = queue.Queue()
    monkeypatch.setattr(durations, "estimate_trials", lambda *_: [300.0])
    countdown = Countdown()
    countdown.expect([TRIAL])
    before = set(threading.enumerate())
    with display.show_study_progress() as lines:
        lines.expecting(countdown)
        monkeypatch.setattr(display, "LOG_INTERVAL_SECONDS", 0.01)
        monkeypatch.setattr(display.printing, "print_stderr", written.put)
        lines.starting(TRIAL, 1, 2)
        (watching,) = set(threading.enumerate()) - before
        assert written.get(timeout=30).endswith(" s of an estimated 300 s")
        lines.evaluating(3, 9)
        later = [written.get(timeout=30) for _ in range(written.qsize() + 2)]
        assert later[-1].endswith(" s, evaluated 3 of 9 points")
    watching.join(30)
    assert not watching.is_alive()


@pytest.mark.slow
@pytest.mark.parametrize("cache", [run_cache.enabled, nullcontext])
def test_log_says_which_trial_missed_its_target(cache, tmp_path, capsys):
    tables = {
        "study": {"ranks": 2, "budget": {"steps": 3}},
        "problem": {"kind": "softmax", "data": "digits"},
        "algorithm": {"kind": "allreduce"},
        "compute": {"mode": "emulated", "seconds": 0.001},
        "network": {"preset": "ethernet-10"},
    }
    # The loss of ten classes starts at log(10), and three steps leave it far above 0.
    study = read_study(tables, {"measure.target.loss": [1e-3, 100.0]})
    with cache(), display.show_study_progress() as lines:
        simulation.simulate_study(study, tmp_path, lines)
    outcomes = re.findall(r"repeat 0: ([a-z ]+) \(", capsys.readouterr().err)
    expected = {1e-3: "missed the target", 100.0: "finished"}
    assert outcomes == [expected[x.measure.target_loss] for x in study.trials]
