"""Ticket lock that orders the local queue: a folder with one numbered file per job.

A job's process holds a lock on its ticket and waits for the locks on all earlier ones.
The kernel releases a lock however its owner ends, so a dead job never blocks the queue
and no daemon is needed. Ticket files are empty, so they cannot be corrupted.
"""

import fcntl
import os
import platform
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from dsgd_bench.errors import LaunchError

LOCK_FILE = ".door"
"""Lock file that is held while tickets are created or listed."""

TICKET_NAME = re.compile(r"([0-9]{6,})-(.+)", re.ASCII)
"""Pattern of a ticket's file name: its sequence number and the job's name."""


@dataclass(frozen=True)
class Ticket:
    """A job's position in the queue, valid as long as its process is alive.

    Attributes
    ----------
    descriptor : int
        File descriptor that holds the lock; a process that inherits it shares the lock.
    """

    path: Path
    descriptor: int

    def wait(self) -> None:
        """Wait until all jobs before this one have ended."""
        for path in _list_tickets(self.path.parent):
            if _sequence_number(path) < _sequence_number(self.path):
                with suppress(FileNotFoundError), _open_ticket(path) as descriptor:
                    fcntl.flock(descriptor, fcntl.LOCK_SH)

    def detach(self) -> None:
        """Close the descriptor here; processes that inherited it keep the lock."""
        os.close(self.descriptor)

    def release(self) -> None:
        """Remove the ticket and release its lock, even if other processes share it."""
        with suppress(OSError):
            self.path.unlink()
        fcntl.flock(self.descriptor, fcntl.LOCK_UN)
        os.close(self.descriptor)


def enqueue(job: str) -> Ticket:
    """Return a new ticket at the end of the queue for the job named `job`.

    Raises
    ------
    LaunchError
        If the folder of tickets cannot be written, or its file system has no locks.
    """
    with _lock_queue() as folder:
        for path in _list_tickets(folder):
            if not _is_locked(path):
                with suppress(OSError):
                    path.unlink()
        last = max(map(_sequence_number, _list_tickets(folder)), default=0)
        path = folder / f"{last + 1:06}-{job}"
        descriptor = os.open(
            path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600
        )
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        return Ticket(path, descriptor)


def live_jobs() -> list[str]:
    """Return the names of all live jobs in queue order; the first one is running.

    Raises
    ------
    LaunchError
        See `enqueue`.
    """
    with _lock_queue() as folder:
        held = filter(_is_locked, _list_tickets(folder))
        return [path.name.partition("-")[2] for path in held]


@contextmanager
def _lock_queue() -> Iterator[Path]:
    """Lock the ticket folder exclusively and yield its path."""
    state_home = os.environ.get("XDG_STATE_HOME") or Path("~/.local/state").expanduser()
    folder = Path(state_home) / "dsgd-bench" / f"queue-{platform.node()}"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(
            folder / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600
        )
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield folder
        finally:
            os.close(descriptor)
    except OSError as error:
        raise LaunchError(
            f"the local queue's folder {folder} cannot be used ({error}): set "
            "XDG_STATE_HOME to a writable folder on a local disk"
        ) from None


def _list_tickets(folder: Path) -> list[Path]:
    """Return all tickets sorted by number, ignoring files with other names."""
    return sorted(filter(_sequence_number, folder.iterdir()), key=_sequence_number)


def _sequence_number(path: Path) -> int:
    match = TICKET_NAME.fullmatch(path.name)
    return int(match[1]) if match else 0


def _is_locked(path: Path) -> bool:
    """Return whether a ticket is locked, which means that its job is alive."""
    try:
        with _open_ticket(path) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:  # just released
        pass
    return False


@contextmanager
def _open_ticket(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
