"""Trial leases: one runner per trial on a host, across hosts, and after a crash."""

import json
import multiprocessing
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from dsgd_bench.errors import TraceError
from dsgd_bench.io import files, trial_folder
from dsgd_bench.study import lock

pytestmark = pytest.mark.timeout(60)


def of_another_host(folder: Path, *, age: float = 0.0, **more: object) -> None:
    """Write a lease as a process on another host would."""
    claim = {"host": "far", "kernel": "another", "process": 1, "job": "", "start": "0"}
    path = folder / trial_folder.LEASE
    path.write_text(json.dumps({**claim, **more}))
    then = time.time() - age
    os.utime(path, (then, then))


def claim(folder: Path, number: int) -> bool:
    """Try to take a folder's lease, which succeeds only if no live owner has it."""
    return lock._acquire_lease(folder, f'{{"process": {number}}}', has_host_lock=False)


def hold(folder: Path, ready: Any) -> None:
    with lock.lock_folder(folder) as ours:
        ready.put(ours)
        time.sleep(60)


def a_holder(folder: Path) -> multiprocessing.process.BaseProcess:
    context = multiprocessing.get_context("spawn")
    ready = context.Queue()
    process = context.Process(target=hold, args=(folder, ready))
    process.start()
    assert ready.get(timeout=30)
    return process


def test_a_folder_is_held_once_and_given_back(tmp_path: Path) -> None:
    with lock.lock_folder(tmp_path) as first, lock.lock_folder(tmp_path) as second:
        assert first
        assert not second
        assert (tmp_path / trial_folder.LEASE).exists()
    assert not (tmp_path / trial_folder.LEASE).exists()
    with lock.lock_folder(tmp_path) as again:
        assert again


def test_who_was_refused_does_not_take_the_claim_away(tmp_path: Path) -> None:
    with lock.lock_folder(tmp_path):
        with lock.lock_folder(tmp_path):
            pass
        assert (tmp_path / trial_folder.LEASE).exists()


@pytest.mark.slow
def test_a_killed_holder_on_this_host_is_replaced_at_once(tmp_path: Path) -> None:
    holder = a_holder(tmp_path)
    with lock.lock_folder(tmp_path) as while_it_lives:
        assert not while_it_lives
    assert holder.pid is not None
    os.kill(holder.pid, signal.SIGKILL)
    holder.join()
    assert (tmp_path / trial_folder.LEASE).exists()
    with lock.lock_folder(tmp_path) as ours:
        assert ours


def test_a_claim_of_another_host_counts_while_it_is_touched(tmp_path: Path) -> None:
    of_another_host(tmp_path)
    with lock.lock_folder(tmp_path) as ours:
        assert not ours
    of_another_host(tmp_path, age=lock.STALE_SECONDS + 1)
    with lock.lock_folder(tmp_path) as ours:
        assert ours


@pytest.mark.parametrize("process", [0, -1, "me", None])
def test_a_claim_without_a_process_counts_until_it_is_too_old(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, process: object
) -> None:
    """PIDs 0 and -1 address groups of processes, some of which are always running."""
    monkeypatch.setattr(lock, "_try_flock", lambda _: lock.UNSUPPORTED)
    ours = json.loads(lock._current_owner().to_json())
    for age, expected in ((0.0, False), (lock.STALE_SECONDS + 1, True)):
        of_another_host(tmp_path, age=age, **{**ours, "process": process})
        with lock.lock_folder(tmp_path) as taken:
            assert taken is expected


def test_the_claim_of_an_earlier_start_of_the_same_job_does_not_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A requeued job may run on other nodes, and its previous instance is dead."""
    monkeypatch.setenv("SLURM_JOB_ID", "17")
    monkeypatch.setenv("SLURM_RESTART_COUNT", "1")
    of_another_host(tmp_path, job="18")
    with lock.lock_folder(tmp_path) as of_another_job:
        assert not of_another_job
    of_another_host(tmp_path, job="17", start="1")
    with lock.lock_folder(tmp_path) as of_another_step:
        assert not of_another_step
    of_another_host(tmp_path, job="17", start="0")
    with lock.lock_folder(tmp_path) as ours:
        assert ours


def test_a_holder_touches_its_claim(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock, "HEARTBEAT_SECONDS", 0.02)
    with lock.lock_folder(tmp_path):
        os.utime(tmp_path / trial_folder.LEASE, (0.0, 0.0))
        until = time.monotonic() + 20
        while (tmp_path / trial_folder.LEASE).stat().st_mtime == 0.0:
            assert time.monotonic() < until
            time.sleep(0.01)


def test_of_many_who_take_over_from_a_dead_one_at_once_one_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No locks are used, as on a file system that does not support them."""
    of_another_host(tmp_path, age=lock.STALE_SECONDS + 1)
    together, alone = threading.Barrier(4, timeout=30), threading.Lock()
    write = files.write_text

    def at_once(path: Path, text: str) -> None:
        together.wait()  # all have seen that the owner is dead
        with alone:
            write(path, text)
        together.wait()

    monkeypatch.setattr(files, "write_text", at_once)
    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(claim, [tmp_path] * 4, range(4))) == 1


def test_a_folder_that_cannot_be_written_is_said_in_a_sentence(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with (
        pytest.raises(TraceError, match="choose another with --results"),
        lock.lock_folder(tmp_path / "file" / "missing"),
    ):
        pass


@pytest.mark.parametrize("name", [trial_folder.LOCK, trial_folder.LEASE])
def test_a_fifo_where_a_claim_belongs_is_a_sentence_and_no_wait(
    tmp_path: Path, name: str
) -> None:
    os.mkfifo(tmp_path / name)
    with (
        pytest.raises(TraceError, match="a FIFO, not a file"),
        lock.lock_folder(tmp_path),
    ):
        pass
