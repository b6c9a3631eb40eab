"""Hangs of any process at any stage are detected, terminated and reported."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.trial_folder import ERROR, READY
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
from tests.integration.cli.command_line import launched_by, wait_until
from tests.support.processes import process_table
from tests.support.studies.failing_algorithms import inject, list_faults

MACHINE = "watchdog = 8.0\n"
DEADLINE_SECONDS = 240.0
"""Timeout in seconds: far above the watchdog timeout and its margins on a busy machine,
but less than twice the default watchdog timeout.
"""


def start_and_hold(dsgd_bench):
    """Start a run whose ranks wait in their first step for the file ``continue``."""
    words = "run", dsgd_bench.study(), "--machine", dsgd_bench.machine(MACHINE)
    running = dsgd_bench.start(*words, **inject(".*:wait:step-1:all"))
    wait_until(lambda: list_faults(dsgd_bench.folder))
    return running


@pytest.mark.exhaustive
@pytest.mark.library
def test_hang_at_shutdown_does_not_fail_the_trial(dsgd_bench):
    study, machine = dsgd_bench.study(), dsgd_bench.machine(MACHINE)
    folder = dsgd_bench.folder_of(study)
    broken = inject(".*:suspend:finalize:1")
    running = dsgd_bench.start("run", study, "--machine", machine, **broken)
    wait_until((folder / READY).exists)
    _, errors = running.communicate(timeout=DEADLINE_SECONDS)
    assert running.returncode == 0, errors
    assert "completed and its results are kept, but" in errors
    assert not (folder / ERROR).exists()
    assert list(launched_by(running.pid)) == []


@pytest.mark.slow
@pytest.mark.library
def test_suspended_launcher_does_not_block_the_study(dsgd_bench):
    running = start_and_hold(dsgd_bench)
    launched = {pid for pid, _ in launched_by(running.pid)}
    (launcher,) = process_table.children(running.pid) & launched
    os.kill(launcher, signal.SIGSTOP)
    (dsgd_bench.folder / "continue").touch()
    _, errors = running.communicate(timeout=DEADLINE_SECONDS)
    assert running.returncode == 0, errors
    assert "completed and its results are kept, but" in errors
    assert "sent no heartbeat" in errors
    assert list(launched_by(running.pid)) == []


@pytest.mark.exhaustive
@pytest.mark.library
def test_suspended_ranks_are_killed_with_their_launcher(dsgd_bench):
    folder = dsgd_bench.folder_of(dsgd_bench.study())
    running = start_and_hold(dsgd_bench)
    ranks = [pid for pid, argv in launched_by(running.pid) if " worker " in argv]
    process_table.send(signal.SIGSTOP, ranks)
    _, errors = running.communicate(timeout=DEADLINE_SECONDS)
    assert running.returncode == 1
    assert "sent no heartbeat" in (folder / ERROR).read_text()
    assert "sent no heartbeat" in errors
    assert "Traceback" not in errors
    assert list(launched_by(running.pid)) == []


@pytest.mark.library
@pytest.mark.slow
def test_ctrl_c_to_a_single_rank_ends_the_trial_without_a_traceback(dsgd_bench):
    folder = dsgd_bench.folder_of(dsgd_bench.study())
    running = start_and_hold(dsgd_bench)
    ranks = [
        pid
        for pid, argv in launched_by(running.pid)
        if " worker " in argv and Path(argv.split()[0]).name.startswith("python")
    ]
    os.kill(max(ranks), signal.SIGINT)
    _, errors = running.communicate(timeout=DEADLINE_SECONDS)
    assert running.returncode == 1, errors
    assert "the launcher exited with status" in (folder / ERROR).read_text()
    assert "Traceback" not in (folder / "log.txt").read_text() + errors
    assert list(launched_by(running.pid)) == []


@pytest.mark.exhaustive
@pytest.mark.library
def test_rank_suspended_between_trials_aborts_the_job(dsgd_bench):
    study, machine = dsgd_bench.study(), dsgd_bench.machine(MACHINE)
    broken = inject(".*:suspend:split:1")
    argv = launch.launcher_command(2, Machine(), sys.executable)
    argv += launch.rank_command(sys.executable, "run", str(study))
    environment = launch.launcher_environment(2, Machine(), sys.executable)
    process = subprocess.run(
        [*argv, "--machine", str(machine)],
        cwd=dsgd_bench.folder,
        env=environment | dsgd_bench.environment(**broken),
        capture_output=True,
        text=True,
        timeout=DEADLINE_SECONDS,
        check=False,
    )
    assert process.returncode != 0
    message = process.stdout + process.stderr
    assert "rank 0 has made no progress for 10 s" in message
    assert "Traceback" not in message


@pytest.mark.exhaustive
def test_job_continues_after_being_suspended_as_a_whole(dsgd_bench):
    """As with ``scontrol suspend``, all processes are silent for the same time."""
    running = start_and_hold(dsgd_bench)
    everybody = [running.pid, *(pid for pid, _ in launched_by(running.pid))]
    process_table.send(signal.SIGSTOP, everybody)
    time.sleep(20.0)  # exceeds the watchdog, fallback and listener timeouts
    process_table.send(signal.SIGCONT, everybody)
    (dsgd_bench.folder / "continue").touch()
    _, errors = running.communicate(timeout=DEADLINE_SECONDS)
    assert running.returncode == 0, errors


@pytest.mark.slow
def test_a_slow_set_up_on_one_rank_is_no_hang(dsgd_bench):
    machine = dsgd_bench.machine("watchdog = 5.0\n")
    slow = inject(".*:sleep:loaded:1")
    process = dsgd_bench("run", dsgd_bench.study(), "--machine", machine, **slow)
    assert process.returncode == 0, process.stderr
    assert list_faults(dsgd_bench.folder) == ["adpsgd"]


TRIAL_FILES = ("ERROR", "STOPPED", "job.json", "log.txt", "rank-0000.h5", "READY")


def test_fifo_in_place_of_a_trial_file_does_not_block(dsgd_bench):
    study, repeats = dsgd_bench.study(), f"study.repeats={len(TRIAL_FILES)}"
    results = dsgd_bench.folder / "results" / study.stem
    pipes = [
        results / trial_id(trial) / name
        for trial, name in zip(
            read_study(study, [repeats]).trials, TRIAL_FILES, strict=True
        )
    ]
    for pipe in pipes:
        pipe.parent.mkdir(parents=True)
        os.mkfifo(pipe)
    process = dsgd_bench("run", study, "--set", repeats)
    assert process.returncode == 1, process.stderr
    assert all(pipe.is_fifo() for pipe in pipes)  # neither read nor removed
    assert "Traceback" not in process.stderr
    for name in TRIAL_FILES[:-1]:
        assert f"{name} is in the way (it is a FIFO, not a file)" in process.stderr
    assert "FOM trials_unreadable 1" in process.stdout  # READY marks it as finished
