"""The processes of this machine, for tests that look for them or signal them.

A process may end between being listed and being read or signalled, and its number says
nothing of its age, since numbers wrap around.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Entry:
    """A process as it was when it was read; `variables` are ``NAME=value``."""

    pid: int
    parent: int
    words: list[str]
    variables: list[str]


def read(pid: int) -> Entry | None:
    """Return a process; None if it has ended or belongs to another user."""
    try:
        words, variables, status = (
            Path(f"/proc/{pid}/{name}").read_text(errors="replace").strip("\0")
            for name in ("cmdline", "environ", "stat")
        )
    except OSError:
        return None
    state, parent, *_ = status.rpartition(")")[2].split()
    if state == "Z":
        return None
    return Entry(pid, int(parent), words.split("\0"), variables.split("\0"))


def entries() -> Iterator[Entry]:
    """Yield the processes that run."""
    for path in Path("/proc").glob("[0-9]*"):
        if entry := read(int(path.name)):
            yield entry


def children(pid: int) -> set[int]:
    """Return the running processes that one has started itself."""
    return {entry.pid for entry in entries() if entry.parent == pid}


def send(number: int, pids: Iterable[int]) -> None:
    """Send a signal to those of some processes that are still there."""
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
