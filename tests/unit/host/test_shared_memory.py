"""Cleanup removes the shared memory of killed ranks, never that of other programs."""

import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from dsgd_bench.host import open_files, shared_memory

pytestmark = pytest.mark.skipif(
    sys.platform != "linux", reason="only Linux tells in /proc who uses a file"
)

needs_all_processes_visible = pytest.mark.skipif(
    not shared_memory.sees_all_processes(),
    reason="this container does not see all processes of its machine",
)

RANK = """
import mmap, os, sys, time
from pathlib import Path
from dsgd_bench.host import shared_memory
folder, stage = Path(sys.argv[1]), sys.argv[2]
shared_memory.register_rank(folder)
if stage == "allocating":
    shared_memory.update_record(folder)
file = folder / (sys.argv[3:] or ["mpich_shm_ours_0"])[0]
file.write_bytes(bytes(4096))
memory = mmap.mmap(os.open(file, os.O_RDWR), 4096)
if stage == "recorded":
    shared_memory.update_record(folder)
print("up", flush=True)
time.sleep(60)
"""


@pytest.fixture
def shm(tmp_path):
    """Return a fake /dev/shm that contains a file of another program."""
    (tmp_path / "mpich_shm_another_0").write_bytes(bytes(4096))
    os.utime(tmp_path / "mpich_shm_another_0", (1e9, 1e9))  # a very old file
    return tmp_path


def start_rank(
    folder: Path, stage: str, *name: str, code: str = RANK
) -> subprocess.Popen[bytes]:
    rank = subprocess.Popen(
        [sys.executable, "-c", code, str(folder), stage, *name], stdout=subprocess.PIPE
    )
    assert rank.stdout is not None
    assert rank.stdout.readline() == b"up\n"
    return rank


def stop_rank(rank: subprocess.Popen[bytes]) -> None:
    rank.kill()
    rank.wait()
    assert rank.stdout is not None
    rank.stdout.close()


def names(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir()}


def test_removes_files_mapped_by_a_killed_rank(shm):
    rank = start_rank(shm, "recorded")
    try:
        assert shared_memory.remove_leftovers(shm) == []
        assert "mpich_shm_ours_0" in names(shm)
    finally:
        stop_rank(rank)
    assert shared_memory.remove_leftovers(shm) == [str(shm / "mpich_shm_ours_0")]
    assert names(shm) == {"mpich_shm_another_0"}


@needs_all_processes_visible
@pytest.mark.parametrize(
    ("stage", "name"),
    [
        ("beginning", "mpich_shm_ours_0"),
        ("beginning", "mpich_shar_tmp8qteRK"),
        ("beginning", "sm_segment.vm.0.1.0"),
        ("beginning", "open_mpi.0000"),
        ("beginning", "ucx_shm_posix_32f2c0e7"),
        ("allocating", "mpich_shar_tmp8qteRK"),
        ("allocating", "osc_sm.vm.73e80001.0.5"),
        ("allocating", "Intel_MPI_nb7RcZ"),
    ],
)
@pytest.mark.slow
def test_removes_a_file_that_a_killed_rank_had_not_recorded(shm, stage, name):
    stop_rank(start_rank(shm, stage, name))
    assert shared_memory.remove_leftovers(shm) == [str(shm / name)]
    assert names(shm) == {"mpich_shm_another_0"}


def test_keeps_unrecorded_files_that_are_old_in_use_or_unrelated(shm):
    stop_rank(start_rank(shm, "allocating", "precious"))
    (shm / "mpich_shm_another_0").rename(shm / "Intel_MPI_old")
    (shm / "mpich_shm_new_0").touch()
    with (shm / "Intel_MPI_in_use").open("wb"):
        assert shared_memory.remove_leftovers(shm) == []


def test_removes_only_recorded_files_in_a_container(shm, monkeypatch):
    monkeypatch.setattr(shared_memory, "sees_all_processes", lambda: False)
    stop_rank(start_rank(shm, "recorded"))
    (shm / "Intel_MPI_another").touch()
    assert shared_memory.remove_leftovers(shm) == [str(shm / "mpich_shm_ours_0")]


def test_record_survives_a_kill_during_its_update(shm):
    killed_by_writing = """
import resource, signal
signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
for limit in resource.RLIMIT_CORE, resource.RLIMIT_FSIZE:
    resource.setrlimit(limit, (0, 0))
shared_memory.update_record(folder)
"""
    code = RANK.replace("time.sleep(60)", killed_by_writing)
    with start_rank(shm, "recorded", code=code) as rank:
        assert rank.wait() == -signal.SIGXFSZ
    shared_memory.remove_leftovers(shm)
    assert names(shm) == {"mpich_shm_another_0"}


@pytest.mark.slow
def test_exiting_rank_counts_as_dead(shm):
    with start_rank(shm, "recorded", code="model = b'x' * 2**29" + RANK) as rank:
        rank.kill()
        with suppress(OSError):  # the launcher waits only this long for its ranks
            while Path(f"/proc/{rank.pid}/environ").read_bytes():
                pass
        shared_memory.remove_leftovers(shm)
    assert names(shm) == {"mpich_shm_another_0"}


def test_keeps_files_that_a_live_process_uses(shm):
    dead, living = start_rank(shm, "recorded"), start_rank(shm, "recorded")
    stop_rank(dead)
    try:
        shared_memory.remove_leftovers(shm)
        assert "mpich_shm_ours_0" in names(shm)
    finally:
        stop_rank(living)
    shared_memory.remove_leftovers(shm)
    assert names(shm) == {"mpich_shm_another_0"}


def test_removes_a_file_once_the_child_of_a_dead_rank_releases_it(shm, monkeypatch):
    rank = start_rank(shm, "recorded")
    with (shm / "mpich_shm_ours_0").open("rb") as inherited:
        stop_rank(rank)
        assert shared_memory.remove_leftovers(shm) == []
        monkeypatch.setattr(shared_memory.time, "sleep", lambda _: inherited.close())
        shared_memory.remove_leftovers_of(rank.pid, shm)
    assert names(shm) == {"mpich_shm_another_0"}


def test_keeps_a_new_file_with_a_recorded_name(shm):
    stop_rank(start_rank(shm, "recorded"))
    ours, new = shm / "mpich_shm_ours_0", shm / "new"
    new.write_bytes(b"of another program")
    new.replace(ours)
    shared_memory.remove_leftovers(shm)
    assert ours.read_bytes() == b"of another program"


def write_dead_rank_record(shm: Path, **changes: object) -> Path:
    """Write the record of a dead rank, with the given changes."""
    stop_rank(start_rank(shm, "recorded"))
    (place,) = shm.glob(shared_memory.RECORD_PREFIX + "*")
    place.write_text(json.dumps(json.loads(place.read_text()) | changes))
    return place


@pytest.mark.parametrize(
    "changes", [{"kernel": "another boot"}, {"processes": "pid:[1]"}, {"more": 1}]
)
def test_ignores_records_from_other_boots_and_namespaces(shm, changes):
    place = write_dead_rank_record(shm, **changes)
    assert shared_memory.remove_leftovers(shm) == []
    assert place.exists()
    assert (shm / "mpich_shm_ours_0").exists()


@pytest.mark.parametrize(
    "text", ["", "[]", "{", '{"files": 7}', "\0" * 100, "x" * 70000]
)
def test_ignores_malformed_records(shm, text):
    (shm / f"{shared_memory.RECORD_PREFIX}1").write_text(text)
    assert shared_memory.remove_leftovers(shm) == []


def test_never_removes_files_outside_shared_memory(shm, tmp_path_factory):
    other = tmp_path_factory.mktemp("other") / "precious"
    other.write_text("kept")
    status = other.stat()
    write_dead_rank_record(shm, files=[[str(other), status.st_dev, status.st_ino]])
    shared_memory.remove_leftovers(shm)
    assert other.read_text() == "kept"


def test_removes_the_session_directory_of_a_killed_launcher(
    shm, tmp_path_factory, monkeypatch
):
    temporary = tmp_path_factory.mktemp("tmp")
    monkeypatch.setattr(shared_memory.tempfile, "gettempdir", lambda: str(temporary))
    dead = subprocess.Popen(["true"])
    dead.wait()
    sessions = [temporary / f"ompi.{pid}" for pid in (dead.pid, os.getpid())]
    sessions.append(temporary / f"mine.{dead.pid}")
    for session in sessions:
        session.mkdir()
        (session / "file").touch()
        write_dead_rank_record(shm, session=str(session))
        shared_memory.remove_leftovers(shm)
    assert [session.exists() for session in sessions] == [False, True, True]


def test_removes_a_session_directory_that_no_rank_recorded(tmp_path):
    from dsgd_bench.host import processes

    (tmp_path / "ompi.1").mkdir()  # belongs to another launcher
    killed = "mkdir -p $TMPDIR/ompi.$$/file && kill -KILL $$"
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    log = tmp_path / "log"
    status = processes.run(["sh", "-c", killed], environment, log)
    assert status == -signal.SIGKILL
    assert names(tmp_path) == {"ompi.1", "log"}


@pytest.mark.parametrize("waits", [False, True])
def test_clean_exit_removes_the_record_unless_the_parent_is_local(shm, waits):
    code = RANK.replace("time.sleep(60)", "file.unlink()")
    starter = {"DSGD_BENCH_LAUNCH": f"{os.getpid()}-1"} if waits else {}
    subprocess.run(
        [sys.executable, "-c", code, str(shm), "recorded"],
        env={**os.environ, **starter},
        check=True,
        capture_output=True,
    )
    assert bool(list(shm.glob(shared_memory.RECORD_PREFIX + "*"))) is waits
    (shm / "Intel_MPI_another").touch()  # only a killed rank could have left it
    shared_memory.remove_leftovers(shm)
    assert names(shm) == {"mpich_shm_another_0", "Intel_MPI_another"}


def test_launch_cleans_up_after_its_killed_command(shm, tmp_path_factory, monkeypatch):
    from dsgd_bench.host import processes

    monkeypatch.setattr(shared_memory.remove_leftovers, "__defaults__", (shm,))
    log = tmp_path_factory.mktemp("log") / "log"

    def kill(line: str) -> None:
        (place,) = shm.glob(shared_memory.RECORD_PREFIX + "*")
        os.kill(
            int(place.name.removeprefix(shared_memory.RECORD_PREFIX)), signal.SIGKILL
        )

    command = [sys.executable, "-c", RANK, str(shm), "recorded"]
    assert processes.run(command, dict(os.environ), log, kill) == -signal.SIGKILL
    assert names(shm) == {"mpich_shm_another_0"}


@pytest.mark.parametrize("outcome", ["unused", "in use", "out of time"])
def test_the_starting_ranks_of_a_host_search_once_per_crash(shm, monkeypatch, outcome):
    searches = []

    def find_used(files, *_):
        if files:
            searches.append(files)
        return {"unused": set(), "in use": files, "out of time": None}[outcome]

    monkeypatch.setattr(open_files, "find_used", find_used)
    monkeypatch.setattr(shared_memory, "atexit", Mock())
    code = RANK.replace("register_rank(folder)", "_write_record(None, folder)")
    for crashes in (1, 2):
        stop_rank(start_rank(shm, "recorded", code=code))
        with ThreadPoolExecutor(4) as ranks:
            list(ranks.map(shared_memory.register_rank, [shm] * 8))
        assert len(searches) == crashes
        assert ("mpich_shm_ours_0" in names(shm)) == (outcome != "unused")


def test_a_blocked_cleanup_ends_and_leaves_its_files_to_a_later_one(shm, monkeypatch):
    stop_rank(start_rank(shm, "recorded"))
    released = threading.Event()

    def block(_):
        released.wait(60)
        return set()

    with monkeypatch.context() as patch:
        patch.setattr(shared_memory, "CLEANUP_SECONDS", 0.05)
        with open_files.lock_folder(shm, 60):
            assert shared_memory.remove_leftovers(shm) == []
        patch.setattr(open_files, "_list_files", block)
        assert shared_memory.remove_leftovers(shm) == []
        released.set()
    assert shared_memory.remove_leftovers(shm) == [str(shm / "mpich_shm_ours_0")]
    assert names(shm) == {"mpich_shm_another_0"}
