"""Cleanup of the shared-memory files that killed ranks leave in ``/dev/shm``.

MPI libraries create files in ``/dev/shm`` and unlink them at exit, which a killed rank
never reaches. Each rank therefore writes a record (`Note`) to the same directory at
start-up, and later adds the files that it has mapped. The launching process, or the
next rank on that host, finds the records of dead ranks and removes the listed files
that no live process uses.

Files are not identified by name alone, because other jobs use the same name patterns.
The exception is a rank that died in ``MPI_Init`` or while allocating a window, and so
could not record the file that its library was creating (see `sweep`).
"""

import atexit
import json
import math
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from dsgd_bench.host import identity

SHM = Path("/dev/shm")

MIB = 2**20

NOTE = "dsgd-bench-rank-"
"""File name prefix of a rank's record; the PID follows."""

TRANSIENT = (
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

LASTING = ("mpich_shm_*", "sm_segment.*", "vader_segment.*")
"""Files that MPICH and Open MPI 5 and 4 create in ``MPI_Init`` and keep until exit."""

LAUNCH = "DSGD_BENCH_LAUNCH"
"""Environment variable shared by all processes of a launch: the PID of the launching
process, followed by a suffix that is unique to the launch."""

SESSION = "PMIX_SERVER_TMPDIR"
"""Variable in which Open MPI's launcher passes its temporary session directory."""

SESSIONS = ("ompi.", "prte.")
"""Name prefixes of session directories."""

STARTING = 10.0
"""Seconds after a rank's start within which ``MPI_Init`` creates its files."""

PF_EXITING = 0x4
"""Kernel flag of a process that is exiting but may still hold its memory."""

ALL_PROCESSES = "pid:[4026531836]"
"""The kernel's initial PID namespace, from which all processes are visible."""

READABLE = 2**16
"""Maximum size of a record in bytes; genuine records are much smaller."""


@dataclass(frozen=True)
class Note:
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


def left(folder: Path = SHM) -> int | None:
    """Return the free bytes in ``/dev/shm``, or None if it does not exist."""
    try:
        found = os.statvfs(folder)
    except OSError:
        return None
    return found.f_bavail * found.f_frsize


def short_of(need: int, there: int, folder: Path = SHM) -> str:
    """Return the error text for needing `need` bytes when only `there` are free."""
    return (
        f"need about {need / MIB:.0f} MiB of shared memory, but {folder} has only "
        f"{there / MIB:.1f} MiB free: enlarge it (docker run --shm-size, mount -o "
        "remount,size=), or remove the files that killed jobs left there"
    )


def begin(folder: Path = SHM) -> None:
    """Clean up after dead ranks, and write the initial record of this rank."""
    sweep(folder)
    _write(None, folder)
    atexit.register(_forget, os.getpid(), folder, os.environ.get(LAUNCH, ""))


def record(folder: Path = SHM, *, ended: bool = False) -> None:
    """Update this rank's record with its mapped files, if `begin` has created one."""
    if _place(os.getpid(), folder).exists():
        _write(sorted(_mapped(os.getpid(), folder)), folder, ended=ended)


def _write(
    files: list[tuple[str, int, int]] | None, folder: Path, *, ended: bool = False
) -> None:
    state = _state(os.getpid())
    if state is None:
        return  # without /proc, processes and their files cannot be identified
    here = identity.here()
    pids = identity.namespace(identity.PROCESSES)
    session = os.environ.get(SESSION, "")
    note = Note(
        os.getpid(), state[1], here.kernel, pids, here.time, session, files, ended
    )
    with suppress(OSError):  # best effort: the directory may be missing or full
        place = _place(note.process, folder)
        # Pad instead of truncating, so that a kill cannot leave an empty record.
        with os.fdopen(os.open(place, os.O_WRONLY | os.O_CREAT, 0o644), "wb") as file:
            file.write(json.dumps(asdict(note)).encode().ljust(place.stat().st_size))


def _forget(process: int, folder: Path, launch: str) -> None:
    """Remove a rank's record at normal exit, unless the launching process is local.

    The MPI library unlinks its files later and may be killed before it does. If the
    launching process is on this host, the record is kept for its final `sweep`.
    """
    starter = launch.partition("-")[0]
    waiting = starter.isdigit() and _state(int(starter)) is not None
    if process != os.getpid():
        return  # a forked child of the rank
    if waiting:
        record(folder, ended=True)
    else:
        with suppress(OSError):
            _place(process, folder).unlink()


def sweep(folder: Path = SHM) -> list[str]:
    """Remove the leftover files and records of this user's dead ranks on this host.

    A file is removed if a record lists it and no process has it mapped or open. If a
    rank was killed, this user's unused `TRANSIENT` files that are newer than its record
    are removed too. If it had not listed any files yet, so are unused `LASTING` files
    from the `STARTING` seconds after its start. These two rules apply only if all
    processes of the machine are visible, and therefore not in a container.

    Parameters
    ----------
    folder : Path
        The shared-memory directory.

    Returns
    -------
    list of str
        The removed paths, excluding the records.
    """
    dead = [(place, note) for place, note in _notes(folder) if not _lives(note)]
    left = set().union(*(_left_by(place, note, folder) for place, note in dead))
    used = set().union(*map(_used, _processes())) if left else set()
    removed = []
    for path, device, inode in left:
        if (device, inode) not in used and _identity(path) == (device, inode):
            with suppress(OSError):
                Path(path).unlink()
                removed.append(path)
    for place, note in dead:
        if session := _dead_session(note):
            shutil.rmtree(session, ignore_errors=True)
            removed.append(str(session))
        with suppress(OSError):
            place.unlink()
    return removed


def end_session(launcher: int, temporary: str) -> None:
    """Remove the session directory of a launcher that was killed.

    The launcher may have died before any of its ranks could record that directory.

    Parameters
    ----------
    launcher : int
        PID of the launcher, a child of this process that has already been reaped.
    temporary : str
        The launcher's ``TMPDIR``; empty for the default.
    """
    for begin in SESSIONS:
        session = Path(temporary or tempfile.gettempdir()) / f"{begin}{launcher}"
        with suppress(OSError):
            if session.lstat().st_uid == os.getuid() and _state(launcher) is None:
                shutil.rmtree(session, ignore_errors=True)


def _notes(folder: Path) -> Iterator[tuple[Path, Note]]:
    """Yield this user's records from the current boot and PID namespace."""
    here = identity.kernel(), identity.namespace(identity.PROCESSES)
    for place in list(folder.glob(NOTE + "*")):  # the caller may stop iterating early
        with suppress(OSError, ValueError, TypeError):
            status = place.lstat()
            if status.st_uid != os.getuid() or status.st_size > READABLE:
                continue
            note = Note(**json.loads(place.read_text(encoding="utf-8")))
            files = [(str(p), int(d), int(i)) for p, d, i in note.files or ()]
            if (note.kernel, note.processes) == here and files == [
                tuple(file) for file in note.files or ()
            ]:
                yield place, note


def sees_all_processes() -> bool:
    """Return whether ``/proc`` shows all processes, unlike in a container."""
    return identity.namespace(identity.PROCESSES) == ALL_PROCESSES


def lives(process: int) -> bool:
    """Return whether a process with this PID is running."""
    state = _state(process)
    return state is not None and state[0] not in "ZX"


def _lives(note: Note) -> bool:
    state = _state(note.process)
    if state is None or state[0] in "ZX":
        return False
    # Start times from different time namespaces are not comparable.
    return identity.here().time != note.time or state[1] == note.started


def _left_by(place: Path, note: Note, folder: Path) -> set[tuple[str, int, int]]:
    """Return the files of a dead rank that still exist."""
    found = {
        (path, device, inode)
        for path, device, inode in note.files or ()
        if Path(path).parent == folder and _identity(path) == (device, inode)
    }
    if not note.ended and sees_all_processes():
        found |= _made_after(place, TRANSIENT, math.inf)
        if note.files is None:
            found |= _made_after(place, LASTING, STARTING)
    return found


def _made_after(
    place: Path, kinds: Iterable[str], seconds: float
) -> set[tuple[str, int, int]]:
    """Return this user's matching files modified within `seconds` after a record."""
    found = set()
    for path in [one for kind in kinds for one in place.parent.glob(kind)]:
        with suppress(OSError):  # files of running jobs come and go
            status = path.lstat()
            ours = status.st_uid == os.getuid()
            if ours and 0 <= status.st_mtime - place.stat().st_mtime <= seconds:
                found.add((str(path), status.st_dev, status.st_ino))
    return found


def _dead_session(note: Note) -> Path | None:
    """Return a dead launcher's session directory, whose name ends in its PID.

    A launcher that is still running, or exits normally, removes the directory itself.
    """
    path = Path(note.session)
    number = path.name.rpartition(".")[2]
    known = path.name.startswith(SESSIONS) and number.isdigit()
    if not note.session or not known or path.parent != Path(tempfile.gettempdir()):
        return None
    with suppress(OSError):
        if path.lstat().st_uid == os.getuid() and _state(int(number)) is None:
            return path
    return None


def _place(process: int, folder: Path) -> Path:
    return folder / f"{NOTE}{process}"


def _state(process: int) -> tuple[str, int] | None:
    """Return a process's state and start time in clock ticks; None if it is gone."""
    try:
        words = (
            Path(f"/proc/{process}/stat")
            .read_text(encoding="utf-8")
            .rpartition(")")[2]
            .split()
        )
    except OSError:
        return None
    return "X" if int(words[6]) & PF_EXITING else words[0], int(words[19])


def _identity(path: str) -> tuple[int, int] | None:
    with suppress(OSError):
        status = os.lstat(path)
        return status.st_dev, status.st_ino
    return None


def _processes() -> Iterable[int]:
    return filter(lives, [int(path.name) for path in Path("/proc").glob("[0-9]*")])


def _mapped(process: int, folder: Path) -> set[tuple[str, int, int]]:
    """Return (path, device, inode) of each file in `folder` that a process maps."""
    found = set()
    with suppress(OSError):
        for line in (
            Path(f"/proc/{process}/maps").read_text(encoding="utf-8").splitlines()
        ):
            words = line.split(None, 5)
            if len(words) == 6 and Path(words[5]).parent == folder:
                major, _, minor = words[3].partition(":")
                device = os.makedev(int(major, 16), int(minor, 16))
                found.add((words[5], device, int(words[4])))
    return found


def _used(process: int) -> set[tuple[int, int]]:
    """Return (device, inode) of every file that a process has open or mapped.

    Open files are read first: a file is closed only after it is mapped, so this order
    cannot miss one.
    """
    found: set[Any] = set()
    with suppress(OSError):
        for path in Path(f"/proc/{process}/fd").iterdir():
            with suppress(OSError):
                status = path.stat()
                found.add((status.st_dev, status.st_ino))
    with suppress(OSError):
        for line in (
            Path(f"/proc/{process}/maps").read_text(encoding="utf-8").splitlines()
        ):
            words = line.split(None, 5)
            major, _, minor = words[3].partition(":")
            found.add((os.makedev(int(major, 16), int(minor, 16)), int(words[4])))
    return found
