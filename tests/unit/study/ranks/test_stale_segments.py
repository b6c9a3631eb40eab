"""Cleanup of stale MPICH segments on the nodes of a requeued job."""

import mmap
import os
import subprocess

import pytest

from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import stale_segments

PMI2_MACHINE = Machine(launcher=("srun", "--mpi=pmi2", "-n", "{ranks}"))

REQUEUED_JOB = {"SLURM_RESTART_COUNT": "1", "SLURM_JOB_NUM_NODES": "3"}


def test_cleanup_runs_once_on_every_node():
    message = stale_segments.cleanup_command(PMI2_MACHINE, REQUEUED_JOB)
    assert message[0] == "srun"
    assert {"--nodes=3", "--ntasks=3", "--ntasks-per-node=1"} < set(message)


@pytest.mark.parametrize(
    ("machine", "variables"),
    [
        (PMI2_MACHINE, {}),
        (PMI2_MACHINE, REQUEUED_JOB | {"SLURM_RESTART_COUNT": "0"}),
        (Machine(), REQUEUED_JOB),
    ],
    ids=["no-job", "first-time", "mpiexec"],
)
def test_no_cleanup_without_pmi2_or_a_requeue(machine, variables):
    assert stale_segments.cleanup_command(machine, variables) == []


def test_removes_only_unused_segments(tmp_path):
    # Avoid the real /dev/shm, where the ranks of other tests create and remove such
    # files.
    remove = stale_segments.REMOVE_SCRIPT.replace("/dev/shm", str(tmp_path))
    used, left, other = (tmp_path / n for n in ("mpich_shm_a", "mpich_shm_b", "other"))
    for path in (used, left, other):
        path.write_bytes(bytes(mmap.PAGESIZE))
    with used.open("r+b") as file, mmap.mmap(file.fileno(), 0):
        subprocess.run(["sh", "-c", remove], check=True, timeout=60)
    assert (used.exists(), left.exists(), other.exists()) == (True, False, True)


def test_failed_cleanup_warns_and_continues(monkeypatch, capsys, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))  # srun is not on this PATH
    for name, value in REQUEUED_JOB.items():
        monkeypatch.setenv(name, value)
    stale_segments.remove(PMI2_MACHINE)
    assert "could not be removed" in capsys.readouterr().err


@pytest.mark.parametrize("restarts", ["0", "1"])
def test_a_rank_removes_only_unused_segments_of_an_earlier_start(
    restarts, monkeypatch, tmp_path
):
    monkeypatch.setenv("SLURM_RESTART_COUNT", restarts)
    monkeypatch.setenv("SLURM_TASK_PID", str(os.getpid()))
    names = {"mpich_shm_used", "mpich_shm_left", "mpich_shm_new", "other"}
    for name in names:
        (tmp_path / name).touch()
        if name != "mpich_shm_new":
            os.utime(tmp_path / name, (1e9, 1e9))
    with (tmp_path / "mpich_shm_used").open():
        stale_segments.remove_on_this_node(tmp_path)
    removed = names - {path.name for path in tmp_path.iterdir()}
    assert removed == ({"mpich_shm_left"} if restarts == "1" else set())
