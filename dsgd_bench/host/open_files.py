"""The search of ``/proc`` for files that are open or mapped.

On a crowded host, a complete search can take minutes. It therefore has a time limit,
and a lock and a marker let one rank search for all that start with it.
"""

import fcntl
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

FileId = tuple[int, int]
"""The device and the inode of a file."""

LOCK_POLL_SECONDS = 0.02


def find_used(
    files: set[FileId], is_running: Callable[[int], bool], seconds: float
) -> set[FileId] | None:
    """Return the `files` that a running process uses; None if the time runs out."""
    used: set[FileId] = set()
    if not files:
        return used
    deadline, finished = time.monotonic() + seconds, threading.Event()

    def search() -> None:
        for process in Path("/proc").glob("[0-9]*"):
            if time.monotonic() >= deadline:
                return
            found = files & _list_files(process)
            if found and is_running(int(process.name)):
                used.update(found)
            if used == files:
                break
        finished.set()

    # A single read can block, for example on a file of an unreachable NFS server.
    thread = threading.Thread(target=search, name="open-files", daemon=True)
    with suppress(RuntimeError):  # the user may have no threads left
        thread.start()
        thread.join(seconds)
    return used if finished.is_set() else None


@contextmanager
def lock_folder(folder: Path, seconds: float) -> Iterator[bool]:
    """Wait at most `seconds` for the lock on a folder, and yield whether it is held."""
    deadline, is_held = time.monotonic() + seconds, False
    with ExitStack() as cleanup:
        with suppress(OSError):  # the folder may be missing
            descriptor = os.open(folder, os.O_RDONLY)
            cleanup.callback(os.close, descriptor)
            while not is_held and time.monotonic() < deadline:
                try:
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    is_held = True
                except BlockingIOError:
                    time.sleep(LOCK_POLL_SECONDS)
        yield is_held


class SearchMarker:
    """An empty file with the time of this user's last search that left files behind."""

    def __init__(self, folder: Path, purpose: str) -> None:
        self._path = folder / f"dsgd-bench-searched-{purpose}-{os.getuid()}"

    def is_newer(self, moment: float) -> bool:
        """Return whether such a search has ended since a time of the wall clock."""
        try:
            status = self._path.lstat()
        except OSError:
            return False
        return status.st_uid == os.getuid() and status.st_mtime >= moment

    def update(self, *, has_left_files: bool) -> None:
        """Record the outcome of a search that has just ended."""
        with suppress(OSError):
            self._path.unlink(missing_ok=True)
            if has_left_files:
                self._path.touch(exist_ok=False)


def _list_files(process: Path) -> set[FileId]:
    """Return every file that a process has open or mapped.

    Open files are read first: a file is closed only after it is mapped, so this order
    cannot miss one.
    """
    files = set()
    with suppress(OSError):
        for path in (process / "fd").iterdir():
            with suppress(OSError):
                status = path.stat()
                files.add((status.st_dev, status.st_ino))
    with suppress(OSError), (process / "maps").open("rb") as mappings:
        for line in mappings:
            fields = line.split(None, 5)
            major, _, minor = fields[3].partition(b":")
            files.add((os.makedev(int(major, 16), int(minor, 16)), int(fields[4])))
    return files
