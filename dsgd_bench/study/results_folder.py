"""Write check and file system clock of a results folder."""

import os
import tempfile
from pathlib import Path

from dsgd_bench.errors import TraceError


def create(folder: Path) -> Path:
    """Create and return a folder below the results, unless it exists."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise TraceError(
            f"cannot create {folder} ({error.strerror}): choose another results folder"
        ) from None
    return folder


def check_writable(folder: Path) -> None:
    """Check that a folder is writable, without leaving a file in it.

    Raises
    ------
    TraceError
        If it is not.
    """
    try:
        with tempfile.TemporaryFile(dir=folder, buffering=0) as probe:
            probe.write(b"\0" * 4096)
    except OSError as error:
        raise unwritable_error(folder, error) from None


def unwritable_error(folder: Path, cause: OSError) -> TraceError:
    """Return the error to raise for a results folder that cannot be written."""
    remedy = "free some space"
    if isinstance(cause, PermissionError):
        remedy = "have its owner run chmod -R g+w on it, and use umask 002"
    return TraceError(
        f"the results folder {folder} cannot be written ({cause}): choose another "
        f"with --results, or {remedy}"
    )


def current_time(folder: Path) -> float:
    """Return the current time of the file system, which may differ from this host's.

    The time is read from an anonymous temporary file, so nothing appears in the folder.
    """
    with tempfile.TemporaryFile(dir=folder) as probe:
        return os.fstat(probe.fileno()).st_mtime


def modification_time(path: Path) -> float:
    """Return when a file was written, by the file system's clock; 0 if missing."""
    try:
        return path.stat().st_mtime
    except OSError:
        return 0.0
