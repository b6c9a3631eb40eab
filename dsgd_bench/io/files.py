"""Size-limited reads and atomic writes that accept only regular files.

A path may turn out to be a FIFO, a device, a directory or a symbolic link, text may be
in any encoding, and the disk may fill up during a write. Files in a results folder and
at user-supplied paths are read and written through this module.
"""

import errno
import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

SCRATCH = ".dsgd-bench-"
"""Name prefix of the temporary files used for atomic writes."""

READ_LIMIT = 64 * 2**20
"""Default size limit for reading a file, in bytes."""

FULL = (errno.ENOSPC, errno.EDQUOT)
"""Error numbers for a full disk and an exceeded quota."""

BEGINNING, END = 2**10, 2**16
"""Bytes to read from a file's start to identify it, and from its end for its tail."""

KINDS = (
    (stat.S_ISDIR, "a folder"),
    (stat.S_ISFIFO, "a FIFO"),
    (stat.S_ISCHR, "a device"),
    (stat.S_ISBLK, "a device"),
    (stat.S_ISSOCK, "a socket"),
)


def read_bytes(path: Path, *, limit: int = READ_LIMIT) -> bytes:
    """Return the content of a regular file, without blocking on a FIFO or device.

    Parameters
    ----------
    path : Path
        The file, or a link to it.
    limit : int
        Maximum file size in bytes.

    Raises
    ------
    OSError
        If the file is unreadable, is not a regular file, or is larger than `limit`.
    """
    with _opened(path) as file:
        content = file.read(limit + 1)
    if len(content) > limit:
        raise OSError(errno.EFBIG, f"it has more than {limit} bytes", str(path))
    return content


def read_text(path: Path, *, limit: int = READ_LIMIT) -> str:
    """Return the text of a regular file, replacing invalid UTF-8 with U+FFFD.

    Raises
    ------
    OSError
        See `read_bytes`.
    """
    return read_bytes(path, limit=limit).decode("utf-8", errors="replace")


def size(path: Path) -> int:
    """Return the size of a regular file in bytes.

    Raises
    ------
    OSError
        If the file is missing or is not a regular file.
    """
    found = path.stat()
    _refuse_other_kinds(path, found.st_mode)
    return found.st_size


def read_beginning(path: Path, *, nbytes: int = BEGINNING) -> str:
    """Return the first `nbytes` bytes of a regular file of any size, as text.

    Raises
    ------
    OSError
        If the file is unreadable or is not a regular file.
    """
    with _opened(path) as file:
        return file.read(nbytes).decode("utf-8", errors="replace")


def read_end(path: Path, *, nbytes: int = END) -> str:
    """Return the last `nbytes` bytes of a regular file of any size, as text.

    Raises
    ------
    OSError
        If the file is unreadable or is not a regular file.
    """
    with _opened(path) as file:
        file.seek(max(0, os.fstat(file.fileno()).st_size - nbytes))
        return file.read(nbytes).decode("utf-8", errors="replace")


@contextmanager
def _opened(path: Path) -> Iterator[BinaryIO]:
    # Check before opening, because opening a device can have side effects.
    _refuse_other_kinds(path, path.stat().st_mode)
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    with os.fdopen(descriptor, "rb") as file:
        _refuse_other_kinds(path, os.fstat(descriptor).st_mode)
        yield file


def write_bytes(path: Path, content: bytes) -> None:
    """Write a file atomically.

    Raises
    ------
    OSError
        See `replacing`.
    """
    with replacing(path) as scratch:
        scratch.write_bytes(content)


def write_text(path: Path, text: str) -> None:
    """Write text to a file atomically, as UTF-8.

    Raises
    ------
    OSError
        See `replacing`.
    """
    write_bytes(path, text.encode("utf-8", errors="replace"))


@contextmanager
def replacing(path: Path) -> Iterator[Path]:
    """Provide a temporary path that atomically replaces `path` after the block.

    Parameters
    ----------
    path : Path
        The destination. A symbolic link is kept, and its target is replaced.

    Yields
    ------
    Path
        A temporary path in the destination's directory; removed if the block raises.

    Raises
    ------
    OSError
        If the destination cannot be written, or exists and is not a regular file.
    """
    place = _place(path)
    scratch = _beside(place)
    try:
        yield scratch
        with suppress(FileNotFoundError):
            shutil.copymode(place, scratch)
        scratch.replace(place)
    except BaseException:
        with suppress(OSError):
            scratch.unlink()
        raise


def no_room(error: BaseException, path: Path | None = None) -> str:
    """Return an error message with advice if `error` means a full disk, or else "".

    Parameters
    ----------
    error : BaseException
        The exception to examine.
    path : Path, optional
        The file being written; defaults to the file name in the exception, if any.
    """
    if not isinstance(error, OSError) or error.errno not in FULL:
        return ""
    what = path or error.filename or "a file"
    return (
        f"cannot write {what} ({os.strerror(error.errno)}): free some space there, or "
        "choose another --results folder"
    )


def check_writable(path: Path) -> None:
    """Check that a file can be written later, without changing its content.

    Raises
    ------
    OSError
        If its directory is missing, it is not writable, the disk is full, or it exists
        and is not a regular file.
    """
    place = _place(path)
    with suppress(FileNotFoundError):
        os.close(os.open(place, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC))
    scratch = _beside(place)
    try:
        scratch.write_bytes(b"\0" * 4096)
    finally:
        with suppress(OSError):
            scratch.unlink()


def _place(path: Path) -> Path:
    """Resolve a path, rejecting an existing target that is not a regular file."""
    try:
        place = path.resolve()
    except RuntimeError:  # a symbolic link loop, before Python 3.13
        number = errno.ELOOP
        raise OSError(number, os.strerror(number), str(path)) from None
    refuse_other_kinds(path)
    return place


def refuse_other_kinds(path: Path) -> None:
    """Reject a destination that is a directory, FIFO, device or socket.

    Raises
    ------
    OSError
        If the path exists and is neither a regular file nor a link to one.
    """
    with suppress(FileNotFoundError):
        _refuse_other_kinds(path, path.stat().st_mode)


def _beside(place: Path) -> Path:
    # The name is random because PIDs are not unique across hosts and containers.
    return place.with_name(f"{SCRATCH}{os.urandom(8).hex()}")


def _refuse_other_kinds(path: Path, mode: int) -> None:
    if stat.S_ISREG(mode):
        return
    kind = next((name for test, name in KINDS if test(mode)), "a special file")
    number = errno.EISDIR if stat.S_ISDIR(mode) else errno.EINVAL
    raise OSError(number, f"it is {kind}, not a file", str(path))
