"""Studies as jobs, from the template to the finished trace, on a real Slurm."""

import re
import shutil
from pathlib import Path

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.trial_folder import ERROR, READY
from dsgd_bench.trace.reader import open_trace
from tests.integration.slurm.virtual_cluster import (
    FAMILY,
    JOB_SECONDS,
    LAUNCHERS,
    ROOT,
    Slurm,
    wait_until,
)
from tests.support.studies.small_study import on_two_nodes, small_study

LAUNCHER = next(iter(LAUNCHERS.values()), [])

SLURM = """
stop_margin = {margin}

[slurm]
template = "{family}.sbatch.j2"
time = "{time}"
ranks_per_node = 2
restarts = {restarts}
array = {array}
"""

STEPS = 600  # at least 9 s, which leaves time to stop the trial


def machine(
    slurm: Slurm, launcher: list[str], *, margin=20, time="5", restarts=0, array=1
) -> Path:
    """Write a machine file with a [slurm] table, and copy the templates next to it."""
    for template in (ROOT / "jobs").glob("*.sbatch.j2"):
        shutil.copy(template, slurm.folder)
    path = slurm.machine(launcher)
    more = SLURM.format(
        margin=margin, time=time, restarts=restarts, array=array, family=FAMILY
    )
    # top-level TOML keys must precede tables
    margin_line, _, table = more.partition("\n\n")
    path.write_text(margin_line + "\n" + path.read_text() + "\n" + table)
    return path


def submit(slurm: Slurm, study: Path, path: Path, *arguments: object) -> list[str]:
    """Submit a study; return the ids of the submitted jobs."""
    done = slurm.dsgd_bench("submit", study, "--machine", path, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"^job (\d+)", done.stdout, re.MULTILINE)


def folders(slurm: Slurm, study: Path, *changes: str) -> list[Path]:
    trials = read_study(study, changes).trials
    return [slurm.folder / "results" / study.stem / trial_id(trial) for trial in trials]


def long_study(slurm: Slurm, algorithm: str, step: float = 0.015) -> tuple[Path, Path]:
    """Write a study of one long trial; return it and the trial's folder."""
    text = on_two_nodes(algorithm, budget=f"steps = {STEPS}", seconds=step)
    study = slurm.write("long.toml", text)
    (folder,) = folders(slurm, study)
    return study, folder


@pytest.mark.library
@pytest.mark.timeout(700, method="signal")  # 100 s on two busy cores
@pytest.mark.parametrize("name", LAUNCHERS)
def test_submitted_smoke_study_finishes(slurm, name):
    study = ROOT / "configs" / "smoke.toml"
    # Open MPI runs the study unchanged; for MPICH, test_cluster_page.py does so
    short = ["study.budget={seconds=0.5}", "slowdown.factor=1"]
    changes = short if FAMILY == "mpich" else []
    arguments = [argument for change in changes for argument in ("--set", change)]
    path = machine(slurm, LAUNCHERS[name], time="15")
    (job,) = submit(slurm, study, path, *arguments)
    ended = slurm.wait(job, seconds=600)
    assert ended["JobState"] == "COMPLETED", slurm.report(job)()
    finished = folders(slurm, study, *changes)
    assert len(finished) == (7 if changes else 14)
    assert all((folder / READY).exists() for folder in finished)
    trace = open_trace(finished[0] / "trace.h5")
    assert list(trace["node"]) == [0, 0, 1, 1]
    assert submit(slurm, study, path, *arguments) == [], "a second submit sends nothing"
    output = slurm.dsgd_bench("status", "results/smoke").stdout
    assert re.search(rf"{len(finished)} +finished", output)


def test_jobs_of_an_array_share_a_folder_and_run_every_trial_once(slurm):
    # two ranks each, so that three concurrent jobs do not overload two cores
    text = small_study(repeats=6, budget="seconds = 0.2", seconds=0.005)
    study = slurm.write("tiny.toml", text)
    (job,) = submit(slurm, study, machine(slurm, LAUNCHER, array=3))
    assert submit(slurm, study, slurm.folder / "machine.toml") == [], "all are taken"
    for index in (1, 2, 3):
        ended = slurm.wait(f"{job}_{index}")
        assert ended["JobState"] == "COMPLETED", slurm.report(f"{job}_{index}")()
    assert all((folder / READY).exists() for folder in folders(slurm, study))
    run = re.findall(r"repeat (\d): finished", slurm.printed())
    assert sorted(run) == [*"012345"], "every trial was run, and none twice"


@pytest.mark.library
@pytest.mark.parametrize("algorithm", ["allreduce", "adpsgd"])
def test_signalled_job_is_requeued_and_resumed(slurm, algorithm):
    study, folder = long_study(slurm, algorithm)
    (job,) = submit(slurm, study, machine(slurm, LAUNCHER, restarts=1))
    wait_until(lambda: is_in_progress(folder), JOB_SECONDS, slurm.report(job))
    slurm.check_output("scancel", "--batch", "--signal=USR1", job)
    slurm.wait(job, "PENDING", seconds=60)
    assert not (folder / READY).exists()
    assert not (folder / ERROR).exists()
    assert submit(slurm, study, slurm.folder / "machine.toml") == []
    slurm.start_now(job)
    ended = slurm.wait(job)
    assert ended["JobState"] == "COMPLETED", slurm.report(job)()
    assert ended["Restarts"] == "1"
    assert (folder / READY).exists()
    assert_complete(folder, algorithm)


def is_in_progress(folder: Path) -> bool:
    """Return whether the trial is in progress: its first shard has been flushed."""
    shard = folder / "rank-0000.h5"
    return shard.exists() and shard.stat().st_size > EMPTY_SHARD_BYTES


EMPTY_SHARD_BYTES = 20_000


def assert_complete(folder: Path, algorithm: str) -> None:
    """Assert that the trace records one interruption and all steps around it."""
    trace = open_trace(folder / "trace.h5")
    assert len(trace.interruptions) == 1
    steps = trace["steps_done"]
    if algorithm == "allreduce":
        assert (steps == STEPS).all()
    # each rank may take two extra steps before it sees that the budget is used up
    else:
        assert 4 * STEPS <= steps.sum() <= 4 * (STEPS + 2)


def test_job_stops_before_its_time_limit_and_can_be_resubmitted(slurm):
    """The time limit is brought forward once the trial runs, however slow its start.

    Slurm checks limits every 30 s and then sends its signal; the trial takes 48 s.
    """
    study, folder = long_study(slurm, "allreduce", step=0.08)
    (job,) = submit(slurm, study, machine(slurm, LAUNCHER, margin=240, time="20"))
    wait_until(lambda: is_in_progress(folder), JOB_SECONDS, slurm.report(job))
    slurm.check_output("scontrol", "update", f"jobid={job}", "TimeLimit=4")
    ended = slurm.wait(job)
    assert ended["JobState"] == "FAILED", "by itself, before Slurm's TIMEOUT"
    assert ended["ExitCode"] == "75:0", slurm.report(job)()
    assert not (folder / READY).exists()
    output = slurm.dsgd_bench("status", "results/long").stdout
    assert re.search(r"1 +stopped", output), output + slurm.output(job)
    (again,) = submit(slurm, study, machine(slurm, LAUNCHER))
    ended = slurm.wait(again)
    assert ended["JobState"] == "COMPLETED", slurm.report(again)()
    assert_complete(folder, "allreduce")


SBATCH_WITH_LOST_RESPONSE = """#!/bin/bash
{sbatch} --hold "$@" >/dev/null
echo "sbatch: error: Batch job submission failed: Socket timed out on send/recv" >&2
exit 1
"""


def test_job_with_a_lost_id_is_found_by_name(slurm):
    study, _ = long_study(slurm, "allreduce")
    wrapper = slurm.write(
        "sbatch", SBATCH_WITH_LOST_RESPONSE.format(sbatch=shutil.which("sbatch"))
    )
    wrapper.chmod(0o755)
    path = machine(slurm, LAUNCHER)
    first = {"PATH": f"{slurm.folder}:{slurm.env['PATH']}", "SBATCH_WAIT": "1"}
    done = slurm.dsgd_bench("submit", study, "--machine", path, **first)
    assert done.returncode == 0, done.stdout + done.stderr
    (job,) = slurm.jobs()
    assert f"job {job}: 1 trial on" in done.stdout
    assert "SBATCH_WAIT is not passed to sbatch" in done.stderr
    assert re.fullmatch(r"long-4-[0-9a-f]{12}", slurm.show(job)["JobName"])
    assert submit(slurm, study, path) == [], "it is in the hands of that job"
    slurm.check_output("scancel", job)
    slurm.wait(job)
    (again,) = submit(slurm, study, path)
    slurm.check_output("scancel", again)
