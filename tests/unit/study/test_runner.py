"""Handling of each trial's folder by the runner, before any rank is started."""

import errno
import multiprocessing
import os
import tempfile
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import LaunchError, TraceError
from dsgd_bench.io.machine_faults import WRONG_DATA
from dsgd_bench.io.trial_folder import ERROR, READY, TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import lock, outcomes, results_folder, runner
from dsgd_bench.study.ranks import stopping
from dsgd_bench.study.runner import Decision, decide
from tests.support.studies.tiny_trial import STUDY, TRIAL, QuietDisplay

FAILING_MACHINE = Machine(launcher=("false", "{ranks}"))
"""A launcher that starts nothing, so that every launched trial fails."""


def run(results: Path) -> outcomes.StudyOutcome:
    return runner.run_study(STUDY, FAILING_MACHINE, results, QuietDisplay())


def make_trial_folder(results: Path) -> Path:
    folder = results / "tiny" / trial_id(TRIAL)
    folder.mkdir(parents=True)
    return folder


def test_reruns_a_previously_failed_trial(tmp_path: Path) -> None:
    error = make_trial_folder(tmp_path) / ERROR
    error.write_text("it broke\n")
    os.utime(error, (1.0, 1.0))
    assert run(tmp_path).failed == [(TRIAL, "the launcher exited with status 1")]


def test_does_not_retry_a_trial_that_just_failed_in_another_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise every task of a job array would retry it in turn."""
    (make_trial_folder(tmp_path) / ERROR).write_text("it broke\n")
    monkeypatch.setattr(results_folder, "current_time", lambda _: 0.0)
    assert run(tmp_path).failed == [(TRIAL, "it broke")]


def test_wrong_data_stops_the_study(tmp_path: Path) -> None:
    def execute(_job: Job, _folder: TrialFolder) -> outcomes.TrialResult:
        return outcomes.failed(f"on node1, {WRONG_DATA} in 2 of 8 test reads")

    with pytest.raises(LaunchError, match=WRONG_DATA):
        runner.run_study(STUDY, Machine(), tmp_path, QuietDisplay(), execute)


def test_a_finished_trial_is_skipped(tmp_path: Path) -> None:
    (make_trial_folder(tmp_path) / READY).touch()
    outcome = run(tmp_path)
    assert outcome.skipped == [TRIAL]
    assert not outcome.failed


def test_starts_no_trial_if_the_job_is_ending(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "STOP").touch()
    monkeypatch.setenv(stopping.STOP_VARIABLE, str(tmp_path / "STOP"))
    outcome = run(tmp_path)
    assert outcome.stopped == [TRIAL]
    assert not (tmp_path / "tiny" / trial_id(TRIAL) / "job.json").exists()


def test_leaves_a_locked_trial_to_its_owner(tmp_path: Path) -> None:
    with lock.lock_folder(make_trial_folder(tmp_path)):
        outcome = run(tmp_path)
    assert outcome.locked == 1
    assert not outcome.failed


@pytest.mark.parametrize(("owner", "warnings"), [("", 1), ("7", 1), ("8", 0)])
def test_warns_of_a_second_command_unless_it_is_another_job(
    tmp_path, monkeypatch, capsys, owner, warnings
):
    """An unknown launcher starts several commands; an array's tasks are other jobs."""
    monkeypatch.setenv("SLURM_JOB_ID", owner)
    with lock.lock_folder(make_trial_folder(tmp_path)):
        monkeypatch.setenv("SLURM_JOB_ID", owner and "7")
        run(tmp_path)
    assert capsys.readouterr().err.count("another command is running") == warnings


@pytest.mark.parametrize(
    ("function", "value"),
    [
        ("active_children", [SimpleNamespace(pid=os.getpid())]),
        ("parent_process", SimpleNamespace()),
    ],
)
def test_a_simulation_and_its_helpers_are_one_command(
    tmp_path, monkeypatch, function, value
):
    with lock.lock_folder(tmp_path):
        assert lock.is_held_by_sibling_command(tmp_path)
        monkeypatch.setattr(multiprocessing, function, lambda: value)
        assert not lock.is_held_by_sibling_command(tmp_path)


@pytest.mark.parametrize(
    ("marker", "acquired", "ends", "expected"),
    [
        (READY, True, False, Decision.ALREADY_FINISHED),
        (READY, False, True, Decision.ALREADY_FINISHED),
        (ERROR, False, False, Decision.ALREADY_FAILED),
        ("", False, False, Decision.LOCKED),
        (ERROR, True, True, Decision.ALREADY_FAILED),
        ("", True, True, Decision.JOB_ENDING),
        ("", True, False, Decision.RUN),
    ],
)
def test_decision_follows_markers_lock_and_job_end(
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
            outcomes.StudyOutcome(folder.parent, 0.0, FAILING_MACHINE),
            acquired=acquired,
        )
        is expected
    )


def test_decides_to_run_a_trial_that_failed_before_this_run(tmp_path: Path) -> None:
    error = make_trial_folder(tmp_path) / ERROR
    error.touch()
    since = error.stat().st_mtime + 1
    job = Job("tiny", TRIAL, FAILING_MACHINE)
    outcome = outcomes.StudyOutcome(tmp_path / "tiny", since, FAILING_MACHINE)
    assert (
        decide(job, TrialFolder(error.parent), outcome, acquired=True) is Decision.RUN
    )


def test_trial_that_cannot_be_locked_is_shown_with_its_own_number(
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


def test_a_folder_of_another_user_gets_advice_on_sharing(tmp_path, monkeypatch):
    def refuse(**_keywords):
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(tempfile, "TemporaryFile", refuse)
    with pytest.raises(TraceError, match=r"chmod -R g\+w on it, and use umask 002"):
        run(tmp_path)
