"""The virtual cluster script removes everything that it created."""

import os
import shutil
import socket
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.integration.slurm.virtual_cluster import run_cluster_script, wait_until

HOSTS = Path("/etc/hosts")
SEARCH_PATH = f"{os.environ['PATH']}:/usr/sbin"


@pytest.fixture
def second_cluster(cluster):
    """Provide the location of a second cluster, separate from the main one."""
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        Path(folder).chmod(0o755)  # all users need access to munged's socket
        place = {"STATE_DIR": folder, "SLURM_PORT": "17817"}
        try:
            yield place
        finally:
            run_cluster_script("down", check=False, **place)


def processes(folder: str) -> list[str]:
    """Return the processes whose command line names a folder."""
    matches = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command_line = path.read_bytes().decode(errors="replace").replace("\0", " ")
        except OSError:  # it has exited
            continue
        if folder in command_line:
            matches.append(command_line)
    return matches


def test_up_and_down_are_idempotent_and_leave_no_files(second_cluster):
    folder = second_cluster["STATE_DIR"]
    before = HOSTS.read_text()
    assert "up: 4 nodes" in run_cluster_script("up", **second_cluster).stdout
    assert "up already" in run_cluster_script("up", **second_cluster).stdout
    assert f"slurm in {folder}" in HOSTS.read_text()
    assert "node4 idle" in run_cluster_script("status", **second_cluster).stdout
    assert processes(folder)
    run_cluster_script("down", **second_cluster)
    run_cluster_script("down", **second_cluster)
    assert not Path(folder).exists()
    assert HOSTS.read_text() == before
    wait_until(lambda: not processes(folder), 10)
    assert run_cluster_script("status", check=False, **second_cluster).returncode == 1


def test_down_removes_a_partly_started_cluster(second_cluster, tmp_path):
    folder = second_cluster["STATE_DIR"]
    before = HOSTS.read_text()
    with socket.create_server(("127.0.0.1", 17820)):  # even if just released
        done = run_cluster_script("up", check=False, **second_cluster)
        assert done.returncode == 1
        assert "port 17820 is in use" in done.stderr
    # the third node does not start
    real = shutil.which("slurmd", path=SEARCH_PATH)
    text = f'#!/bin/sh\n[ "$4" != node3 ] && exec {real} "$@"\n'
    (tmp_path / "slurmd").write_text(text)
    (tmp_path / "slurmd").chmod(0o755)
    path = f"{tmp_path}:{os.environ['PATH']}"
    done = run_cluster_script("up", check=False, PATH=path, **second_cluster)
    assert done.returncode == 1
    assert "node3 failed to start" in done.stderr
    assert processes(folder)
    run_cluster_script("down", **second_cluster)
    assert not Path(folder).exists()
    assert HOSTS.read_text() == before
    wait_until(lambda: not processes(folder), 10)


def test_rejects_a_folder_with_unrelated_files(second_cluster):
    precious = Path(second_cluster["STATE_DIR"], "precious")
    precious.touch()
    for command in ("up", "down"):
        done = run_cluster_script(command, check=False, **second_cluster)
        assert done.returncode == 1
        assert "contains unrelated files" in done.stderr
    assert precious.exists()


def test_does_not_kill_a_process_that_reused_a_pid(second_cluster):
    folder = Path(second_cluster["STATE_DIR"])
    (folder / "made-by-slurm.sh").touch()
    (folder / "run").mkdir()
    # the PID of this process, which is not a slurmctld
    (folder / "run" / "slurmctld.pid").write_text(f"{Path('/proc/self').readlink()}\n")
    run_cluster_script("down", **second_cluster)
    assert not folder.exists()


def test_unknown_command_prints_usage():
    done = run_cluster_script("upp", check=False)
    assert done.returncode == 2
    assert "install | up | down" in done.stderr
    assert "install | up | down" in run_cluster_script("--help").stdout
