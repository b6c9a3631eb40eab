"""Cleanup of the shared-memory files that killed ranks leave in ``/dev/shm``.

MPI libraries create files in ``/dev/shm`` and unlink them at exit, which a killed rank
never reaches. Each rank therefore writes a record (`SegmentOwner`) to the same
directory at start-up, and later adds the files that it has mapped. The launching
process, or the next rank on that host, finds the records of dead ranks and removes the
listed files that no live process uses.

Files are not identified by name alone, because other jobs use the same name patterns.
The exception is a rank that died in ``MPI_Init`` or while allocating a window, and so
could not record the file that its library was creating (see `remove_leftovers`).

Inside a container it cannot be determined whether a file is in use, so unrecorded files
are kept there.
"""

import atexit
import json
import math
import os
import shutil
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from dsgd_bench.host import identity, open_files

SHM = Path("/dev/shm")

MIB = 2**20

RECORD_PREFIX = "dsgd-bench-rank-"
"""File name prefix of a rank's record; the PID follows."""

WINDOW_FILES = (
    "mpich_shar_tmp*",
    "open_mpi.[0-9]*",
    "osc_sm.*",
    "osc_rdma.*",
    "osc_ucx.*",
    "Intel_MPI_*",
    "ucx_shm_posix_*",
)
"""Files that MPICH, Open MPI, Intel MPI and UCX create for each window, at any time,
and unlink as soon as the ranks on the host have mapped them."""

INIT_FILES = ("mpich_shm_*", "sm_segment.*", "vader_segment.*")
"""Files that MPICH and Open MPI 5 and 4 create in ``MPI_Init`` and keep until exit."""

LAUNCH_VARIABLE = "DSGD_BENCH_LAUNCH"
"""Environment variable shared by all processes of a launch: the PID of the launching
process, followed by a suffix that is unique to the launch."""

SESSION_VARIABLE = "PMIX_SERVER_TMPDIR"
"""Variable in which Open MPI's launcher passes its temporary session directory."""

SESSION_PREFIXES = ("ompi.", "prte.")
"""Name prefixes of session directories."""

INIT_SECONDS = 10.0
"""Seconds after a rank's start within which ``MPI_Init`` creates its files."""

ORPHAN_SECONDS = 15.0
"""Seconds to wait for the forked children of a dead rank, which map its files. The
workers of a ``DataLoader`` look for their parent only every 5 s."""

CLEANUP_SECONDS = 5.0
"""Time limit of `remove_leftovers`, including the wait for another process's."""

RETRY_SECONDS = 60.0
"""Seconds for which starting ranks do not repeat a cleanup that left files behind."""

PF_EXITING = 0x4
"""Kernel flag of a process that is exiting but may still hold its memory."""

INITIAL_PID_NAMESPACE = "pid:[4026531836]"
"""The kernel's initial PID namespace, from which all processes are visible."""

MAX_RECORD_BYTES = 2**16
"""Maximum size of a record in bytes; genuine records are much smaller."""


@dataclass(frozen=True)
class SegmentOwner:
    """A rank's record of its identity and its shared-memory files.

    Attributes
    ----------
    process, started : int
        The PID and the start time in clock ticks, which guards against PID reuse.
    kernel, processes, time : str
        The boot id, PID namespace and time namespace in which those values are valid.
    session : str
        The launcher's private session directory, if it has one.
    files : list of (str, int, int) or None
        Path, device and inode of each shared-memory file in use; None until known.
    ended : bool
        Whether the program has finished, so that its MPI library creates no more files.
    """

    process: int
    started: int
    kernel: str
    processes: str
    time: str
    session: str = ""
    files: list[tuple[str, int, int]] | None = field(default=None)
    ended: bool = False


def free_bytes(folder: Path = SHM) -> int | None:
    """Return the free bytes in ``/dev/shm``, or None if it does not exist."""
    try:
        status = os.statvfs(folder)
    except OSError:
        return None
    return status.f_bavail * status.f_frsize


def shortage_message(needed: int, free: int, folder: Path = SHM) -> str:
    """Return the error text for needing `needed` bytes when only `free` are free."""
    return (
        f"need about {needed / MIB:.0f} MiB of shared memory, but {folder} has only "
        f"{free / MIB:.1f} MiB free: enlarge it (docker run --shm-size, mount -o "
        "remount,size=), or remove the files that killed jobs left there"
    )


def register_rank(folder: Path = SHM) -> None:
    """Clean up after dead ranks, and write the initial record of this rank."""
    remove_leftovers(folder, retry_seconds=RETRY_SECONDS)
    _write_record(None, folder)
    atexit.register(
        _unregister_rank, os.getpid(), folder, os.environ.get(LAUNCH_VARIABLE, "")
    )


def update_record(folder: Path = SHM, *, ended: bool = False) -> None:
    """Update this rank's record with its mapped files, if the rank is registered."""
    if _record_path(os.getpid(), folder).exists():
        _write_record(sorted(_mapped_files(os.getpid(), folder)), folder, ended=ended)


def _write_record(
    files: list[tuple[str, int, int]] | None, folder: Path, *, ended: bool = False
) -> None:
    state = _process_state(os.getpid())
    if state is None:
        return  # without /proc, processes and their files cannot be identified
    host = identity.local_host()
    pid_namespace = identity.read_namespace(identity.PID_NAMESPACE)
    session = os.environ.get(SESSION_VARIABLE, "")
    owner = SegmentOwner(
        os.getpid(),
        state[1],
        host.kernel,
        pid_namespace,
        host.time,
        session,
        files,
        ended,
    )
    with suppress(OSError):  # best effort: the directory may be missing or full
        record_path = _record_path(owner.process, folder)
        # Pad instead of truncating, so that a kill cannot leave an empty record.
        with os.fdopen(
            os.open(record_path, os.O_WRONLY | os.O_CREAT, 0o644), "wb"
        ) as file:
            file.write(
                json.dumps(asdict(owner)).encode().ljust(record_path.stat().st_size)
            )


def _unregister_rank(pid: int, folder: Path, launch: str) -> None:
    """Remove a rank's record at normal exit, unless the launching process is local.

    The MPI library unlinks its files later and may be killed before it does. If the
    launching process is on this host, the record is kept for its final
    `remove_leftovers`.
    """
    parent_pid = launch.partition("-")[0]
    parent_is_local = (
        parent_pid.isdigit() and _process_state(int(parent_pid)) is not None
    )
    if pid != os.getpid():
        return  # a forked child of the rank
    if parent_is_local:
        update_record(folder, ended=True)
    else:
        with suppress(OSError):
            _record_path(pid, folder).unlink()


def remove_leftovers(folder: Path = SHM, *, retry_seconds: float = 0.0) -> list[str]:
    """Remove the leftover files and records of this user's dead ranks on this host.

    A file is removed if a record lists it and no process has it mapped or open. If a
    rank was killed, this user's unused `WINDOW_FILES` files that are newer than its
    record are removed too. If it had not listed any files yet, so are unused
    `INIT_FILES` files from the `INIT_SECONDS` seconds after its start. These two rules
    apply only if all processes of the machine are visible, and therefore not in a
    container. A record stays for as long as one of its `INIT_FILES` is in use.

    One process of a host cleans up at a time. Nothing is removed if `CLEANUP_SECONDS`
    do not suffice, or if the same records were tried in the last `retry_seconds`.

    Returns
    -------
    list of str
        The removed paths, excluding the records.
    """
    marker = open_files.SearchMarker(folder, "ranks")
    if not _list_dead_ranks(folder):
        marker.update(has_left_files=False)
        return []
    deadline = time.monotonic() + CLEANUP_SECONDS
    with open_files.lock_folder(folder, CLEANUP_SECONDS) as is_locked:
        if not is_locked:
            return []
        dead = _list_dead_ranks(folder)  # the lock's last holder may have removed some
        since = time.time() - retry_seconds
        for record_path, _ in dead:
            with suppress(OSError):
                since = max(since, record_path.stat().st_mtime)
        if retry_seconds and marker.is_newer(since):
            return []
        removed = _remove_files(dead, folder, deadline - time.monotonic())
        marker.update(has_left_files=any(path.exists() for path, _ in dead))
    return removed


def _list_dead_ranks(folder: Path) -> list[tuple[Path, SegmentOwner]]:
    return [
        (record_path, owner)
        for record_path, owner in _read_records(folder)
        if not _is_rank_running(owner)
    ]


def _remove_files(
    dead: list[tuple[Path, SegmentOwner]], folder: Path, seconds: float
) -> list[str]:
    leftovers = set().union(
        *(_leftover_files(record_path, owner, folder) for record_path, owner in dead)
    )
    file_ids = {(device, inode) for _, device, inode in leftovers}
    used = open_files.find_used(file_ids, is_running, seconds)
    if used is None:
        return []
    removed = []
    for path, device, inode in leftovers:
        if (device, inode) not in used and _file_id(path) == (device, inode):
            with suppress(OSError):
                Path(path).unlink()
                removed.append(path)
    for record_path, owner in dead:
        if session := _dead_session(owner):
            shutil.rmtree(session, ignore_errors=True)
            removed.append(str(session))
        has_used_init_file = any(
            (device, inode) in used and _file_id(path) == (device, inode)
            for path, device, inode in owner.files or ()
            if any(map(Path(path).match, INIT_FILES))
        )
        if not has_used_init_file:
            with suppress(OSError):
                record_path.unlink()
    return removed


def remove_leftovers_of(pid: int, folder: Path = SHM) -> None:
    """Call `remove_leftovers` until the children of a dead rank release its files."""
    deadline = time.monotonic() + ORPHAN_SECONDS
    remove_leftovers(folder)
    while _record_path(pid, folder).exists() and time.monotonic() < deadline:
        time.sleep(0.5)
        remove_leftovers(folder)


def remove_session_directory(launcher: int, temporary: str) -> None:
    """Remove the session directory of a launcher that was killed.

    The launcher may have died before any of its ranks could record that directory.

    Parameters
    ----------
    launcher : int
        PID of the launcher, a child of this process that has already been reaped.
    temporary : str
        The launcher's ``TMPDIR``; empty for the default.
    """
    for prefix in SESSION_PREFIXES:
        session = Path(temporary or tempfile.gettempdir()) / f"{prefix}{launcher}"
        with suppress(OSError):
            if (
                session.lstat().st_uid == os.getuid()
                and _process_state(launcher) is None
            ):
                shutil.rmtree(session, ignore_errors=True)


def _read_records(folder: Path) -> Iterator[tuple[Path, SegmentOwner]]:
    """Yield this user's records from the current boot and PID namespace."""
    scope = identity.boot_id(), identity.read_namespace(identity.PID_NAMESPACE)
    # List the files first, because the caller may stop iterating early.
    for record_path in list(folder.glob(RECORD_PREFIX + "*")):
        with suppress(OSError, ValueError, TypeError):
            status = record_path.lstat()
            if status.st_uid != os.getuid() or status.st_size > MAX_RECORD_BYTES:
                continue
            owner = SegmentOwner(**json.loads(record_path.read_text(encoding="utf-8")))
            files = [(str(p), int(d), int(i)) for p, d, i in owner.files or ()]
            if (owner.kernel, owner.processes) == scope and files == [
                tuple(file) for file in owner.files or ()
            ]:
                yield record_path, owner


def remove_unused(
    pattern: str, before: float, folder: Path = SHM, seconds: float = CLEANUP_SECONDS
) -> bool:
    """Remove this user's unused matching files that were last modified `before` a time.

    Return whether all were found to be unused within `seconds`.
    """
    old = {}
    for path in folder.glob(pattern):
        with suppress(OSError):
            status = path.lstat()
            if status.st_mtime < before and status.st_uid == os.getuid():
                old[status.st_dev, status.st_ino] = path
    used = open_files.find_used(set(old), is_running, seconds)
    if used is None:
        return False
    for file_id in old.keys() - used:
        with suppress(OSError):
            old[file_id].unlink()
    return not used


def start_time(pid: int) -> float | None:
    """Return when a process started, in seconds since the epoch; None if it is gone."""
    if (state := _process_state(pid)) is None:
        return None
    boot_time = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
    return boot_time + state[1] / os.sysconf("SC_CLK_TCK")


def sees_all_processes() -> bool:
    """Return whether ``/proc`` shows all processes, unlike in a container."""
    return identity.read_namespace(identity.PID_NAMESPACE) == INITIAL_PID_NAMESPACE


def is_running(pid: int) -> bool:
    """Return whether a process with this PID is running."""
    state = _process_state(pid)
    return state is not None and state[0] not in "ZX"


def is_zombie(pid: int) -> bool:
    """Return whether a process has ended, but no parent has collected its status."""
    return _process_state(pid) is not None and not is_running(pid)


def _is_rank_running(owner: SegmentOwner) -> bool:
    state = _process_state(owner.process)
    if state is None or state[0] in "ZX":
        return False
    # Start times from different time namespaces are not comparable.
    return identity.local_host().time != owner.time or state[1] == owner.started


def _leftover_files(
    record_path: Path, owner: SegmentOwner, folder: Path
) -> set[tuple[str, int, int]]:
    """Return the files of a dead rank that still exist."""
    leftovers = {
        (path, device, inode)
        for path, device, inode in owner.files or ()
        if Path(path).parent == folder and _file_id(path) == (device, inode)
    }
    if not owner.ended and sees_all_processes():
        leftovers |= _files_modified_after(record_path, WINDOW_FILES, math.inf)
        if owner.files is None:
            leftovers |= _files_modified_after(record_path, INIT_FILES, INIT_SECONDS)
    return leftovers


def _files_modified_after(
    record_path: Path, patterns: Iterable[str], seconds: float
) -> set[tuple[str, int, int]]:
    """Return this user's matching files modified within `seconds` after a record."""
    matches = set()
    for path in [
        match for pattern in patterns for match in record_path.parent.glob(pattern)
    ]:
        with suppress(OSError):  # files of running jobs come and go
            status = path.lstat()
            is_own = status.st_uid == os.getuid()
            if is_own and 0 <= status.st_mtime - record_path.stat().st_mtime <= seconds:
                matches.add((str(path), status.st_dev, status.st_ino))
    return matches


def _dead_session(owner: SegmentOwner) -> Path | None:
    """Return a dead launcher's session directory, whose name ends in its PID.

    A launcher that is still running, or exits normally, removes the directory itself.
    """
    path = Path(owner.session)
    pid = path.name.rpartition(".")[2]
    known = path.name.startswith(SESSION_PREFIXES) and pid.isdigit()
    if not owner.session or not known or path.parent != Path(tempfile.gettempdir()):
        return None
    with suppress(OSError):
        if path.lstat().st_uid == os.getuid() and _process_state(int(pid)) is None:
            return path
    return None


def _record_path(pid: int, folder: Path) -> Path:
    return folder / f"{RECORD_PREFIX}{pid}"


def _process_state(pid: int) -> tuple[str, int] | None:
    """Return a process's state and start time in clock ticks; None if it is gone."""
    try:
        fields = (
            Path(f"/proc/{pid}/stat")
            .read_text(encoding="utf-8")
            .rpartition(")")[2]
            .split()
        )
    except OSError:
        return None
    return "X" if int(fields[6]) & PF_EXITING else fields[0], int(fields[19])


def _file_id(path: str) -> tuple[int, int] | None:
    with suppress(OSError):
        status = os.lstat(path)
        return status.st_dev, status.st_ino
    return None


def _mapped_files(pid: int, folder: Path) -> set[tuple[str, int, int]]:
    """Return (path, device, inode) of each file in `folder` that a process maps."""
    files = set()
    with suppress(OSError):
        for line in Path(f"/proc/{pid}/maps").read_text(encoding="utf-8").splitlines():
            fields = line.split(None, 5)
            if len(fields) == 6 and Path(fields[5]).parent == folder:
                major, _, minor = fields[3].partition(":")
                device = os.makedev(int(major, 16), int(minor, 16))
                files.add((fields[5], device, int(fields[4])))
    return files
