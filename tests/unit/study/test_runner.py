"""Handling of each trial's folder by the runner, before any rank is started."""

import os
import queue
import sys
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from rich.progress import Progress

from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.trial_folder import ERROR, READY, TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Study, Trial
from dsgd_bench.study import (
    lock,
    outcomes,
    rank_process,
    results_folder,
    runner,
    stopping,
)
from dsgd_bench.study import progress as display
from dsgd_bench.study.progress import BarProgress
from dsgd_bench.study.runner import Decision, decide

TRIAL = Trial(
    ranks=2,
    algorithm=AlgorithmSpec("allreduce"),
    problem=ProblemSpec("softmax"),
    budget=BudgetSpec(steps=1),
)
STUDY = Study("tiny", Path("tiny.toml"), (TRIAL,))
FAILING_MACHINE = Machine(launcher=("false", "{ranks}"))
"""A launcher that starts nothing, so that every launched trial fails."""


class QuietDisplay:
    def starting(self, trial: Trial, number: int, total: int, /) -> None: ...
    def evaluating(self, done: int, total: int, /) -> None: ...
    def ended(self, trial: Trial, outcome: str, /) -> None: ...


def run(results: Path) -> outcomes.StudyOutcome:
    return runner.run_study(STUDY, FAILING_MACHINE, results, QuietDisplay())


def make_trial_folder(results: Path) -> Path:
    folder = results / "tiny" / trial_id(TRIAL)
    folder.mkdir(parents=True)
    return folder


def test_a_trial_that_failed_before_is_run_again(tmp_path: Path) -> None:
    error = make_trial_folder(tmp_path) / ERROR
    error.write_text("it broke\n")
    os.utime(error, (1.0, 1.0))
    assert run(tmp_path).failed == [(TRIAL, "the launcher exited with status 1")]


def test_ranks_that_did_not_find_each_other_are_known(tmp_path: Path) -> None:
    """Mimic `faulthandler` ending a process whose library holds the GIL."""
    script = (
        "import faulthandler, time; faulthandler.dump_traceback_later(0.1, exit=True); "
        "time.sleep(60)"
    )
    hangs = Machine(launcher=(sys.executable, "-c", script, "{ranks}"))
    [(_, reason)] = runner.run_study(STUDY, hangs, tmp_path, QuietDisplay()).failed
    assert "the launcher exited with status 1: a rank hung" in reason


def test_a_trial_that_fails_elsewhere_meanwhile_is_not_tried_once_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise every task of a job array would retry it in turn."""
    (make_trial_folder(tmp_path) / ERROR).write_text("it broke\n")
    monkeypatch.setattr(results_folder, "current_time", lambda _: 0.0)
    assert run(tmp_path).failed == [(TRIAL, "it broke")]


def test_a_finished_trial_is_skipped(tmp_path: Path) -> None:
    (make_trial_folder(tmp_path) / READY).touch()
    outcome = run(tmp_path)
    assert outcome.skipped == [TRIAL]
    assert not outcome.failed


def test_at_the_end_of_a_job_nothing_is_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "STOP").touch()
    monkeypatch.setenv(stopping.STOP_VARIABLE, str(tmp_path / "STOP"))
    outcome = run(tmp_path)
    assert outcome.stopped == [TRIAL]
    assert not (tmp_path / "tiny" / trial_id(TRIAL) / "job.json").exists()


def test_a_trial_that_another_one_holds_is_left_to_it(tmp_path: Path) -> None:
    with lock.lock_folder(make_trial_folder(tmp_path)):
        outcome = run(tmp_path)
    assert outcome.locked == 1
    assert not outcome.failed


@pytest.mark.parametrize(
    ("marker", "acquired", "ends", "expected"),
    [
        (READY, True, False, Decision.ALREADY_FINISHED),
        (READY, False, True, Decision.ALREADY_FINISHED),
        (ERROR, False, False, Decision.LOCKED),
        (ERROR, True, True, Decision.ALREADY_FAILED),
        ("", True, True, Decision.JOB_ENDING),
        ("", True, False, Decision.RUN),
    ],
)
def test_one_decision_is_made_of_a_trial_for_ranks_that_are_started_or_found(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    marker: str,
    acquired: bool,
    ends: bool,
    expected: Decision,
) -> None:
    folder = make_trial_folder(tmp_path)
    if marker:
        (folder / marker).touch()
    monkeypatch.setattr(stopping, "is_stop_due", lambda _: ends)
    assert (
        decide(
            Job("tiny", TRIAL, FAILING_MACHINE),
            TrialFolder(folder),
            0.0,
            acquired=acquired,
        )
        is expected
    )


def test_a_trial_that_failed_before_this_run_began_is_run(tmp_path: Path) -> None:
    error = make_trial_folder(tmp_path) / ERROR
    error.touch()
    since = error.stat().st_mtime + 1
    job = Job("tiny", TRIAL, FAILING_MACHINE)
    assert decide(job, TrialFolder(error.parent), since, acquired=True) is Decision.RUN


def test_ranks_tell_how_far_their_evaluation_is(
    capfd: pytest.CaptureFixture[str],
) -> None:
    rank_process.print_evaluation_progress(16, 41)
    line = capfd.readouterr().err.rstrip("\n")
    assert rank_process.parse_evaluation_progress(line) == (16, 41)
    assert rank_process.parse_error_message(line) == "", "it ends no job"
    assert (
        rank_process.parse_evaluation_progress("dsgd-bench: rank 1 raised ValueError")
        is None
    )


def test_a_bar_shows_how_far_an_evaluation_is() -> None:
    progress = Progress()
    bar = BarProgress(progress, trials=2)
    bar.starting(TRIAL, 1, 2)
    bar.evaluating(16, 41)
    (task,) = progress.tasks
    assert task.description.endswith(", evaluated 16 of 41 points")
    assert task.completed == 0


def test_a_trial_whose_folder_cannot_be_held_is_named_by_its_own_number(
    tmp_path: Path,
) -> None:
    """It must not get the number of the last trial that could be started."""
    odd = msgspec.structs.replace(TRIAL, seed=1)
    (tmp_path / "tiny").mkdir()
    (tmp_path / "tiny" / trial_id(odd)).touch()
    events = []

    class Saying(QuietDisplay):
        def starting(self, trial: Trial, number: int, total: int, /) -> None:
            events.append((trial, f"{number}/{total}"))

        def ended(self, trial: Trial, outcome: str, /) -> None:
            events.append((trial, outcome))

    study = Study("tiny", Path("tiny.toml"), (TRIAL, odd))
    runner.run_study(study, FAILING_MACHINE, tmp_path, Saying())
    assert [trial for trial, _ in events] == [TRIAL, TRIAL, odd, odd]
    assert [text for _, text in events][::2] == ["1/2", "2/2"]


@pytest.mark.parametrize(("seconds", "more"), [(0.01, ""), (7.04, " (7.0 s)")])
def test_what_another_process_ran_is_not_said_to_take_no_time(
    monkeypatch, capsys, seconds, more
):
    clock = iter([0.0, 0.0, seconds])
    monkeypatch.setattr(display.time, "monotonic", lambda: next(clock))
    lines = display.LogProgress()
    lines.starting(TRIAL, 1, 2)
    lines.ended(TRIAL, "finished")
    monkeypatch.undo()
    assert capsys.readouterr().err.endswith(f"repeat 0: finished{more}\n")


def test_a_log_shows_how_far_a_long_simulation_is_until_it_has_ended(monkeypatch):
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
