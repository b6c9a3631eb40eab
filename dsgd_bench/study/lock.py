"""Locking of trial folders, so that only one process on any host runs a trial.

Within a host, `flock` provides a lock that the kernel releases when its owner dies.
Across hosts, `flock` works only on some file systems, so there is also a lease file
(`CLAIM`) that names its owner, which refreshes it periodically. A lease is stale if it
has not been refreshed for `STALE` seconds, or if it belongs to an earlier run of the
same requeued batch job.
"""

import errno
import fcntl
import json
import os
import platform
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated

import msgspec

from dsgd_bench.batch import job_env
from dsgd_bench.errors import TraceError
from dsgd_bench.host import identity
from dsgd_bench.io import files
from dsgd_bench.io.trial_folder import CLAIM, LOCK

HEARTBEAT = 15.0
"""Seconds between refreshes of the lease file."""

STALE = 90.0
"""Seconds without a refresh after which the owner of a lease is presumed dead."""

TAKEN, OURS, UNKNOWN = "taken", "ours", "unknown"
"""Results of `flock`: held by another process, acquired, or not supported."""

SETTLING = 0.2
"""Seconds to wait after taking over a stale lease, to see which process won."""

ATTEMPTS = 100
"""Maximum attempts to create a folder that other processes keep removing."""


class Holder(msgspec.Struct, frozen=True):
    """The owner named in a lease file; empty fields are unknown.

    Attributes
    ----------
    host : str
        Host name, for information only.
    kernel, processes : str
        Identifiers of the running kernel and of the PID namespace of `process`.
    process : int
        Process id.
    token : str
        Random token, since two processes may have the same host name and PID.
    job, start : str
        Id of the batch job, and its restart count.
    """

    host: str = ""
    kernel: str = ""
    processes: str = ""
    process: Annotated[int, msgspec.Meta(ge=0)] = 0
    token: str = ""
    job: str = ""
    start: str = ""

    @classmethod
    def read(cls, text: str) -> "Holder":
        """Parse a lease file; return an unknown owner if it is damaged."""
        try:
            return msgspec.json.decode(text, type=cls)
        except (ValueError, RecursionError):
            return cls()

    def text(self) -> str:
        """Return the contents of the lease file, as JSON."""
        return json.dumps(msgspec.structs.asdict(self))


@contextmanager
def held(folder: Path) -> Iterator[bool]:
    """Lock a trial's folder for a ``with`` block; yield whether that succeeded.

    The folder is created if it is missing. A process that does not own the folder
    writes nothing into it except the lock file and the lease file.

    Raises
    ------
    TraceError
        If the folder cannot be created or written.
    """
    with _locked(folder) as lock:
        ours = _ourselves().text()
        if lock == TAKEN or not _claimed(folder, ours, sure=lock == OURS):
            yield False
            return
        over = threading.Event()
        heart = threading.Thread(target=_beat, args=(folder, over), daemon=True)
        heart.start()
        try:
            yield True
        finally:
            over.set()
            heart.join()
            _give_back(folder / CLAIM, ours)


@contextmanager
def _locked(folder: Path) -> Iterator[str]:
    """Try to hold the host-local lock; yield `OURS`, `TAKEN` or `UNKNOWN`."""
    try:
        descriptor, lock = _lock(folder)
    except OSError as error:
        raise TraceError(_unwritable(folder, error)) from None
    try:
        yield lock
    finally:
        os.close(descriptor)


def _lock(folder: Path) -> tuple[int, str]:
    """Create the folder and try to lock it; return the descriptor and the lock state.

    Other processes may remove and recreate the folder between any two steps. A lock on
    an unlinked file excludes nobody, so in that case the attempt is repeated.
    """
    path = folder / LOCK
    for _ in range(ATTEMPTS):
        try:
            folder.mkdir(parents=True, exist_ok=True)
            # no truncation: the file may belong to somebody else
            files.refuse_other_kinds(path)
            flags = os.O_RDWR | os.O_CREAT | os.O_NONBLOCK | os.O_CLOEXEC
            descriptor = os.open(path, flags, 0o666)
        except FileNotFoundError:
            continue
        lock = _flock(descriptor)
        with suppress(FileNotFoundError):
            if os.path.samestat(os.fstat(descriptor), path.stat()):
                return descriptor, lock
        os.close(descriptor)
    raise FileNotFoundError(
        errno.ENOENT, ("another process keeps removing it"), str(folder)
    )


def _flock(descriptor: int) -> str:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return TAKEN
    except OSError:  # flock is not supported, so rely on the lease alone
        return UNKNOWN
    return OURS


def _give_back(path: Path, ours: str) -> None:
    """Remove the lease file, unless another process has taken it over as stale."""
    with suppress(OSError):
        if files.read_text(path) == ours:
            path.unlink()


def _unwritable(folder: Path, error: OSError) -> str:
    return (
        f"the results folder {folder} cannot be written ({error}): choose another "
        "with --results, or free some space"
    )


def _claimed(folder: Path, ours: str, *, sure: bool) -> bool:
    """Acquire the lease unless its owner may be alive; return whether that succeeded.

    `sure` is true if this process holds the host-local lock, in which case no other
    process on this host owns the folder.
    """
    path = folder / CLAIM
    try:
        with path.open("x", encoding="utf-8") as file:
            file.write(ours)
    except FileExistsError:
        if _alive(path, sure=sure):
            return False
        return _taken_over(path, ours)
    except OSError as error:
        with suppress(OSError):
            path.unlink()  # a full disk leaves an empty lease that would block others
        raise TraceError(_unwritable(folder, error)) from None
    return True


def _taken_over(path: Path, ours: str) -> bool:
    """Replace a stale lease; if several processes try at once, only one succeeds."""
    try:
        files.write_text(path, ours)
        threading.Event().wait(SETTLING)
        return files.read_text(path) == ours
    except OSError:  # removed: another process owns the folder, or did in the meantime
        return False


def _ourselves() -> Holder:
    """Describe this process as a lease owner, with a fresh random token."""
    job = job_env.job()
    return Holder(
        host=platform.node(),
        kernel=identity.kernel(),
        processes=identity.namespace(identity.PROCESSES),
        process=os.getpid(),
        token=os.urandom(8).hex(),
        job=os.environ.get(job.job, ""),
        start=os.environ.get(job.restarts, "0"),
    )


def _alive(path: Path, *, sure: bool) -> bool:
    """Return whether the owner of a lease may be alive."""
    try:
        text = files.read_text(path)
        age = now_there(path.parent) - path.stat().st_mtime
    except FileNotFoundError:
        return True  # just released; the next attempt can acquire it
    except OSError as error:  # a FIFO or a device, which retrying would not fix
        raise TraceError(_unwritable(path.parent, error)) from None
    holder, ours = Holder.read(text), _ourselves()
    if holder.kernel and holder.kernel == ours.kernel:
        if sure:
            return False
        if holder.process and holder.processes == ours.processes:
            return _runs(holder.process)
        return age < STALE  # another container, whose PIDs are meaningless here
    if holder.job and holder.job == ours.job:
        return holder.start == ours.start and age < STALE
    return age < STALE


def _runs(process: int) -> bool:
    """Return whether another process with this PID is running on this host."""
    if process == os.getpid():
        return False  # left by an earlier process: PIDs are reused after a restart
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    except (PermissionError, OverflowError):
        return True
    return True


def now_there(folder: Path) -> float:
    """Return the current time of the file system, which may differ from this host's.

    The time is read from an anonymous temporary file, so nothing appears in the folder.
    """
    with tempfile.TemporaryFile(dir=folder) as probe:
        return os.fstat(probe.fileno()).st_mtime


def _beat(folder: Path, over: threading.Event) -> None:
    while not over.wait(HEARTBEAT):
        with suppress(OSError):
            os.utime(folder / CLAIM)
