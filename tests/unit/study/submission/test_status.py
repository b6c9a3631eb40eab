"""Status of the trials and jobs of a study."""

import os
import re
import time

import pytest
from msgspec import structs

from dsgd_bench import cli
from dsgd_bench.batch import records
from dsgd_bench.cli import dispatch
from dsgd_bench.config import select_ranks
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io import trial_folder
from dsgd_bench.pytorch.job.loop_trace import LoopSetup
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import AlgorithmSpec
from dsgd_bench.study import running_commands
from dsgd_bench.study.submission import status
from dsgd_bench.trace import pending
from tests.support.processes.slurm_jobs import (
    build_submission,
    run_submit,
    write_marker,
)
from tests.support.runs.marked_runs import make_trials

pytestmark = pytest.mark.usefixtures("no_figures")


@pytest.mark.slow
def test_counts_each_trial_once_and_shows_failure_reasons(
    submit_folder, slurm_control, capsys
):
    run_submit()
    submission = build_submission(submit_folder)
    one = [trial for trial in submission.study.trials if trial.ranks == 1]
    four = [trial for trial in submission.study.trials if trial.ranks == 4]
    (slurm_control / "queue").write_text("101|COMPLETED\n102|RUNNING\n")
    write_marker(submission, one[0], "READY")
    write_marker(submission, one[1], "STOPPED", "the job was about to end\n")
    write_marker(submission, four[0], "ERROR", "rank 3 raised ValueError: [x]\nmore\n")
    write_marker(submission, four[1], trial_folder.LEASE)
    capsys.readouterr()
    for arguments in (["results/study"], ["study.toml", "--results", "results"]):
        assert dispatch.main(["status", *arguments]) == 0
        out = capsys.readouterr().out
        assert re.findall(r"^ +1 +(\w+)", out, re.MULTILINE) == [
            "finished",
            "failed",
            "stopped",
            "running",
            "queued",
            "missing",
        ]
        assert re.search(r"101 +completed +1 +1 +3 +1 ", out)
        assert re.search(r"102 +running +4 +2 +3 +0 ", out)
        assert f"({trial_id(four[0])}) failed: rank 3 raised ValueError: [x]\n" in out
        assert "more" not in out


@pytest.mark.parametrize(
    ("options", "job", "expected"),
    [
        (["--confirm"], "RUNNING", "queued"),
        (["--confirm"], "CANCELLED", "missing"),
        ([], "RUNNING", "missing"),
    ],
)
def test_an_active_job_holds_the_trials_that_confirm_its_leads(
    options, job, expected, submit_folder, slurm_control
):
    run_submit(*options)
    submission = build_submission(submit_folder)
    first = next(trial for trial in submission.study.trials if trial.ranks == 4)
    added = structs.replace(first, repeat=3, seed=3)
    pending.update_list(submission.folder, [added])
    (slurm_control / "queue").write_text(f"101|{job}\n102|{job}\n")
    assert status.read_status(submission.folder).trials[trial_id(added)][1] == expected


def test_counts_the_runs_of_an_interrupted_pilot(tmp_path, capsys):
    (run := tmp_path / "_pilot/0123456789ab").mkdir(parents=True)
    (run / "job.json").touch()
    (run / "READY").touch()
    dispatch.main(["status", str(tmp_path)])
    out = " ".join(capsys.readouterr().out.split())
    assert "1 pilot run; if the command has stopped, repeat it" in out


def test_rejects_a_folder_without_trials(submit_folder, slurm_control, capsys):
    (submit_folder / "empty").mkdir()
    assert dispatch.main(["status", "empty"]) == cli.USAGE_ERROR
    assert "contains no trials and no jobs" in capsys.readouterr().err
    (trial := submit_folder / "empty/study/0123456789ab").mkdir(parents=True)
    (trial / "job.json").touch()
    assert dispatch.main(["status", "empty"]) == cli.USAGE_ERROR
    assert "such as empty/study," in capsys.readouterr().err
    assert dispatch.main(["status", "empty/stdy"]) == cli.USAGE_ERROR
    assert "did you mean empty/study?" in capsys.readouterr().err


@pytest.mark.slow
def test_a_benchmarks_length_excludes_its_weaker_forms(
    submit_folder, slurm_control, capsys
):
    """On two nodes of several ranks, 48 trials and 10 further pilots run."""
    words = "submit", "standard", "--machine", "machine.toml", "--nodes", "2"
    assert dispatch.main([*words]) == 0
    out = capsys.readouterr().out
    assert "about 58 of these trials will run" in out
    assert "dsgd-bench status results/standard" in out
    (trial,) = make_trials("dasgd", "undisturbed", 6, 1, "standard")
    (job,) = submit_folder.glob("results/standard/jobs/*-ranks")
    first = submit_folder / "results/standard" / min(records.read_job_trials(job))
    first.mkdir()
    Job("standard", trial, Machine()).write(first / "job.json")
    assert dispatch.main(["status", "results/standard"]) == 0
    assert "complete with about 58 finished trials" in capsys.readouterr().out
    other = "--size=large", "--set=algorithm.kind=dasgd", "--dry-run"
    assert dispatch.main([*words, *other]) == 0
    assert "has results of --size medium" in capsys.readouterr().out


def test_all_trials_are_missing_before_the_first_run(
    submit_folder, slurm_control, capsys
):
    assert dispatch.main(["status", "study.toml"]) == 0
    assert re.search(r"^ +6 +missing", capsys.readouterr().out, re.MULTILINE)


@pytest.mark.parametrize(
    "checkpoint", ["checkpoint", "checkpoint.old", "checkpoint.part"]
)
@pytest.mark.parametrize(
    ("error", "without", "state"),
    [
        ("", "missing", "interrupted"),
        ("interrupted: it will resume", "interrupted", "interrupted"),
        ("the launcher exited with status 9", "failed", "failed"),
    ],
)
def test_a_trial_with_a_complete_checkpoint_is_said_to_resume(
    error, without, state, checkpoint, tmp_path, capsys
):
    folder = trial_folder.TrialFolder(tmp_path / "0123456789ab")
    (folder.path / checkpoint).mkdir(parents=True)
    folder.job.touch()
    if error:
        folder.fail(error)
    assert dispatch.main(["status", str(tmp_path)]) == 0
    out, is_complete = capsys.readouterr().out, checkpoint != "checkpoint.part"
    states = re.findall(r"^ +1 +(\w+)", out, re.MULTILINE)
    assert states == [state if is_complete else without]
    assert ("resumes" in out) == is_complete


def write_loop(results):
    """Write the folder of a training loop whose shard is an hour old."""
    setup = LoopSetup(
        algorithm=AlgorithmSpec("allreduce"),
        model_bytes=8,
        dtype="float32",
        optimizer="SGD",
        lr=0.1,
    )
    trial = setup.trial(2)
    folder = trial_folder.TrialFolder(results / trial_id(trial))
    folder.path.mkdir()
    Job(results.name, trial, Machine()).write(folder.job)
    shard = trial_folder.shard_path(folder.path, 0)
    shard.touch()
    os.utime(shard, (time.time() - 3600,) * 2)
    return folder


@pytest.mark.parametrize(
    ("marker", "state", "message"),
    [
        (None, "failed", "failed: it was killed"),
        ("ERROR", "failed", "failed: rank 1 raised KeyError"),
        ("READY", "unreadable", "remove the run's folder"),
    ],
)
def test_ended_training_loop_is_not_missing_and_gets_its_own_advice(
    marker, state, message, tmp_path, capsys
):
    folder = write_loop(tmp_path)
    if marker:
        (folder.path / marker).write_text("rank 1 raised KeyError")
    assert dispatch.main(["status", str(tmp_path)]) == 0
    out = capsys.readouterr().out
    assert re.findall(r"^ +1 +(\w+)", out, re.MULTILINE) == [state]
    assert message in out
    assert "submit" not in out


def test_training_loop_with_a_recent_shard_is_running(tmp_path, monkeypatch):
    write_loop(tmp_path)
    monkeypatch.setattr(status, "LOOP_IDLE_SECONDS", 7200.0)
    assert status.read_status(tmp_path).counts == {"running": 1}


@pytest.mark.parametrize("is_cancelled", [True, False])
@pytest.mark.parametrize(
    ("change", "current", "earlier"),
    [
        ("--gradient-time=1ms", 6, 6),
        ("--set=optimizer.lr=0.003", 6, 6),
        ("--set=study.ranks=2", 9, 0),
        ("--set=algorithm.kind=sgp", 12, 0),
    ],
)
def test_a_corrected_study_misses_no_trial_with_earlier_settings(
    submit_folder, slurm_control, capsys, *, change, current, earlier, is_cancelled
):
    run_submit()
    if is_cancelled:
        (slurm_control / "queue").write_text("101|CANCELLED\n102|CANCELLED\n")
    run_submit(change)
    found = status.read_status(submit_folder / "results/study")
    assert len(found.trials) == current + earlier * (not is_cancelled)
    assert ("missing" in found.counts) == (is_cancelled and not earlier)
    note = "6 unfinished trials" if is_cancelled else "earlier settings: 6 queued"
    assert (note in "".join(found.notes)) == bool(earlier)
    assert dispatch.main(["report", "results/study"]) == cli.USAGE_ERROR
    assert f"and {current} trials are missing" in capsys.readouterr().err


def test_a_study_file_without_the_submitted_options_points_to_the_folder(
    submit_folder, slurm_control, capsys
):
    run_submit("--gradient-time=1ms")
    capsys.readouterr()
    for options in [], ["--gradient-time=1ms"]:
        assert dispatch.main(["status", "study.toml", *options]) == 0
        assert ("status results/study" in capsys.readouterr().out) == (not options)


def test_only_the_trials_of_a_running_command_are_waiting(submit_folder):
    study, results = build_submission(submit_folder).study, submit_folder / "results"
    pending.record(select_ranks(study, [1]), results)
    running = select_ranks(study, [4])
    with running_commands.recorded(running, results, is_part=True):
        assert status.read_status(results / "study").counts == {
            "waiting": 3,
            "missing": 3,
        }
        (lease,) = results.rglob(trial_folder.LEASE)
        os.utime(lease, (0, 0))  # as some time after the command was killed
        assert status.read_status(results / "study").counts == {"missing": 6}
    assert not (results / "study" / "_running").exists()
