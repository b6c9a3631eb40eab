"""Sanitized, fault-tolerant printing to standard output and standard error.

All output goes through this module or through the tables of `display`. It may contain
untrusted text, so every line is sanitized with `escape.plain`; multi-line text must be
passed line by line.

A printing failure must never abort a measurement. Characters that cannot be encoded are
replaced, and diagnostics that cannot be written are dropped. Standard output carries
the command's result, so a failure there is raised once, when the command ends.
"""

import io
import os
import sys
import traceback
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TextIO

from dsgd_bench.io.escape import plain


def prepare() -> None:
    """Reopen closed standard streams, and make them tolerate unencodable characters.

    Otherwise the next file opened would reuse the closed descriptor and receive output.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # gets the lowest free descriptor: `number`
    # A stream is None if it was closed when Python started.
    sys.stdout = sys.stdout or os.fdopen(1, "w", encoding="utf-8", closefd=False)
    sys.stderr = sys.stderr or os.fdopen(2, "w", encoding="utf-8", closefd=False)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")  # stderr already tolerates them


def is_terminal() -> bool:
    """Return whether standard output is a terminal."""
    return sys.stdout.isatty()


def line(text: str = "") -> None:
    """Print one line on standard output.

    Raises
    ------
    BrokenPipeError
        If the reader has closed the pipe.
    """
    with _until_the_end():
        print(plain(text))


def lines(texts: Iterable[str]) -> None:
    """Print lines on standard output and flush it.

    Raises
    ------
    BrokenPipeError
        See `line`.
    """
    for text in texts:
        line(text)
    with _until_the_end():
        sys.stdout.flush()


def complain(text: str) -> None:
    """Print and flush one line on standard error, ignoring write errors."""
    try:
        print(plain(text), file=sys.stderr, flush=True)
    except (OSError, ValueError):  # the disk is full, or the stream was closed
        silence(sys.stderr)


def stacks(error: BaseException) -> None:
    """Print the traceback of an error on standard error, line by line."""
    for text in "".join(traceback.format_exception(error)).splitlines():
        complain(text)


@contextmanager
def _until_the_end() -> Iterator[None]:
    """Defer errors on standard output until `flush`, so the command can finish."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        _lost.append(error)
        silence(sys.stdout)


_lost: list[OSError] = []
"""Deferred errors from writing to standard output."""


def flush() -> None:
    """Flush standard output at the end of a command.

    Raises
    ------
    OSError
        If this or an earlier write to standard output failed.
    """
    if _lost:
        raise _lost.pop(0)
    sys.stdout.flush()


def silence(stream: TextIO) -> None:
    """Redirect a failing stream to the null device, so Python can exit cleanly."""
    with suppress(OSError, ValueError):
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, stream.fileno())
        os.close(nowhere)
