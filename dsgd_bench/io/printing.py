"""Sanitized, fault-tolerant printing to standard output and standard error.

All output goes through this module or through `console.PlainConsole`. It may contain
untrusted text, so every line is sanitized with `escape.printable`; multi-line text must
be passed line by line.

A printing failure must never abort a measurement. Characters that cannot be encoded are
escaped, and diagnostics that cannot be written are dropped. Standard output
carries the command's result, so a failure there is raised once, when the command ends.
"""

import io
import os
import sys
import traceback
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TextIO

from dsgd_bench.io.escape import printable


def prepare_streams() -> None:
    """Reopen closed standard streams, and make them tolerate unencodable characters.

    Otherwise the next file opened would reuse the closed descriptor and receive output.
    """
    for descriptor in range(3):
        try:
            os.fstat(descriptor)
        except OSError:
            # This takes the lowest free descriptor, which is the closed one.
            os.open(os.devnull, os.O_RDWR)
    # A stream is None if it was closed when Python started.
    sys.stdout = sys.stdout or os.fdopen(1, "w", encoding="utf-8", closefd=False)
    sys.stderr = sys.stderr or os.fdopen(2, "w", encoding="utf-8", closefd=False)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def is_terminal() -> bool:
    """Return whether standard output is a terminal."""
    return sys.stdout.isatty()


def print_line(text: str = "") -> None:
    """Print one line on standard output.

    Raises
    ------
    BrokenPipeError
        If the reader has closed the pipe.
    """
    with _defer_write_errors():
        print(_format_for(sys.stdout, text))


def print_lines(texts: Iterable[str]) -> None:
    """Print lines on standard output and flush it.

    Raises
    ------
    BrokenPipeError
        See `print_line`.
    """
    for text in texts:
        print_line(text)
    with _defer_write_errors():
        sys.stdout.flush()


def print_stderr(text: str) -> None:
    """Print and flush one line on standard error, ignoring write errors."""
    try:
        print(_format_for(sys.stderr, text), file=sys.stderr, flush=True)
    except (OSError, ValueError):  # the disk is full, or the stream was closed
        silence(sys.stderr)


def _format_for(stream: TextIO, text: str) -> str:
    """Return a line that a stream can encode, even in a user's own program."""
    encoding = getattr(stream, "encoding", None) or "utf-8"
    return printable(text).encode(encoding, "backslashreplace").decode(encoding)


def print_traceback(error: BaseException) -> None:
    """Print the traceback of an error on standard error, line by line."""
    for text in "".join(traceback.format_exception(error)).splitlines():
        print_stderr(text)


@contextmanager
def _defer_write_errors() -> Iterator[None]:
    """Defer errors on standard output until `flush`, so the command can finish."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        _deferred_errors.append(error)
        silence(sys.stdout)


_deferred_errors: list[OSError] = []
"""Deferred errors from writing to standard output."""


def flush() -> None:
    """Flush standard output at the end of a command.

    Raises
    ------
    OSError
        If this or an earlier write to standard output failed.
    """
    if _deferred_errors:
        raise _deferred_errors.pop(0)
    sys.stdout.flush()


def silence(stream: TextIO) -> None:
    """Redirect a failing stream to the null device, so Python can exit cleanly."""
    with suppress(OSError, ValueError):
        null_device = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null_device, stream.fileno())
        os.close(null_device)
