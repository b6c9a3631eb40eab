"""Test reads of possibly damaged HDF5 files in a subprocess, to isolate crashes.

One inspector process is started and then receives one path at a time. It reads each
file in a forked child with memory and CPU time limits. If the child succeeds, the
calling process can safely read the file too.
"""

import atexit
import errno
import json
import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

MEMORY_LIMIT_BYTES = 2**29
"""Memory allowed for reading a file, in bytes, in addition to its data."""

CPU_LIMIT_SECONDS = 3
"""CPU seconds allowed for reading a file, plus one second per 20 MB of its size."""

MAX_COMPRESSION_RATIO = 1100
"""Upper limit of the deflate compression ratio (1032, plus a margin)."""

MAX_CHUNK_BYTES = 2**26
"""Largest accepted HDF5 chunk, in bytes."""

CRASH_MESSAGE = "reading it crashes the HDF5 library"

LOCKING_VARIABLE = "HDF5_USE_FILE_LOCKING"
"""Environment variable that makes HDF5 lock files, which many file systems cannot."""


def check_dataset(item: Any) -> None:
    """Reject a dataset whose declared size exceeds what its stored bytes can hold.

    Raises
    ------
    ValueError
        If it is not a numeric dataset with at most 3 dimensions, or is too large.
    """
    dtype = getattr(item, "dtype", None)
    if dtype is None or dtype.kind not in "fiub" or dtype.itemsize > 8:
        raise ValueError(f"{_name(item)} is not numeric")
    if item.shape is None or len(item.shape) > 3:
        raise ValueError(f"{_name(item)} has no shape or more than 3 dimensions")
    declared, stored = item.nbytes, item.id.get_storage_size()
    if item.chunks is not None:
        chunk_bytes = dtype.itemsize
        for length in item.chunks:
            chunk_bytes *= length
        if chunk_bytes > MAX_CHUNK_BYTES:
            raise ValueError(
                f"{_name(item)} declares oversized chunks of {chunk_bytes} bytes"
            )
        # Up to schema 7, `exchanges` is a square matrix with its empty rows unstored.
        square = item.chunks[0] == 1 and len(set(item.shape)) == 1
        ranks = item.shape[0] if square else 0
        stored = stored * MAX_COMPRESSION_RATIO + dtype.itemsize * ranks**2
    if declared > stored:
        raise ValueError(
            f"{_name(item)} declares {declared} bytes, more than it stores"
        )


def _name(item: Any) -> str:
    return str(getattr(item, "name", None) or "an unnamed object").lstrip("/")


def inspect_file(path: Path) -> str:
    """Return the reason why an HDF5 file cannot be read, or "" if it can.

    Raises
    ------
    OSError
        If the subprocess cannot run, which says nothing about the file.
    """
    with _lock:
        if not _inspectors or not _inspectors[0].alive:
            _inspectors[:] = [_Inspector()]
        return _inspectors[0].inspect(path)


class _Inspector:
    """Handle of the inspector subprocess; `owner` is the PID that started it."""

    def __init__(self) -> None:
        self.owner = os.getpid()
        environment = os.environ | {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
        environment[LOCKING_VARIABLE] = "FALSE"
        environment["PYTHONIOENCODING"] = "ascii"  # of the JSON lines in both pipes
        self._process = subprocess.Popen(
            [sys.executable, "-P", __file__],  # run by path: no package imports needed
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=environment,
            text=True,
        )
        atexit.register(self.close)

    @property
    def alive(self) -> bool:
        return self.owner == os.getpid() and self._process.poll() is None

    def inspect(self, path: Path) -> str:
        requests, replies = self._process.stdin, self._process.stdout
        if requests is None or replies is None:
            return CRASH_MESSAGE
        try:
            requests.write(json.dumps(os.fsdecode(path.absolute())) + "\n")
            requests.flush()
            return str(json.loads(replies.readline()))
        except (OSError, ValueError):
            raise OSError(errno.EAGAIN, "the inspector process has exited") from None

    def close(self) -> None:
        if self.owner != os.getpid():
            return
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                with suppress(BrokenPipeError):  # `inspect` has reported the exit
                    pipe.close()
        self._process.wait()


_lock = threading.Lock()
_inspectors: list[_Inspector] = []


def serve() -> None:
    """Inspect each JSON-encoded path on standard input, one per line, until EOF."""
    import h5py  # noqa: F401 - imported once here instead of in every child

    signal.signal(signal.SIGINT, signal.SIG_IGN)  # exits when the parent closes stdin
    for line in sys.stdin:
        print(json.dumps(_read_in_child(Path(json.loads(line)))), flush=True)


def _read_in_child(path: Path) -> str:
    """Read a file in a forked child; return the reason for a failure, or ""."""
    seconds: float = CPU_LIMIT_SECONDS
    with suppress(OSError, ValueError):  # the child reports a missing file
        seconds += path.stat().st_size / 20e6
    read_fd, write_fd = os.pipe()
    child = os.fork()
    if not child:
        os.close(read_fd)
        status = 1
        try:
            # CPU time, so that the limit does not depend on the machine's load
            signal.setitimer(signal.ITIMER_PROF, seconds)
            _read_all(path)
            status = 0
        except BaseException as error:  # noqa: BLE001 - any error means a bad file
            message = " ".join(str(error).split())[:500] or type(error).__name__
            if isinstance(error, MemoryError) or "memory alloc" in str(error).lower():
                message = "reading it needs too much memory"
            os.write(write_fd, message.encode("utf-8", "replace"))
        finally:
            os._exit(status)
    os.close(write_fd)
    with open(read_fd, encoding="utf-8", errors="replace") as pipe:  # noqa: PTH123
        message = pipe.read()
    _, status = os.waitpid(child, 0)
    if os.WIFSIGNALED(status):
        timed_out = os.WTERMSIG(status) == signal.SIGPROF
        return (
            f"reading it takes more than {seconds:.0f} s"
            if timed_out
            else CRASH_MESSAGE
        )
    return message or ("" if status == 0 else CRASH_MESSAGE)


def _read_all(path: Path) -> None:
    """Read every attribute and dataset of a file, under an address-space limit."""
    import resource

    import h5py

    with suppress(OSError):  # Linux only
        statm = Path("/proc/self/statm").read_text(encoding="ascii").split()
        used_bytes = int(statm[0]) * resource.getpagesize()
        limit = (
            used_bytes
            + MEMORY_LIMIT_BYTES
            + 2 * MAX_COMPRESSION_RATIO * path.stat().st_size
        )
        resource.setrlimit(resource.RLIMIT_AS, (limit, limit))
    with h5py.File(path, "r", locking=False) as file:
        _visit(file, depth=0)


def _visit(group: Any, *, depth: int) -> None:
    if depth > 3 or len(group) > 10_000:
        raise ValueError("it has too many or too deeply nested groups")
    dict(group.attrs)
    for name in group:
        item = group[name]
        if hasattr(item, "shape"):
            check_dataset(item)
            _ = item[()]
        else:
            _visit(item, depth=depth + 1)


if __name__ == "__main__":
    serve()
