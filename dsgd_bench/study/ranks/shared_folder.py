"""Check that the ranks see the same results folder as the process that manages it.

That process creates an empty file with a random name, and every rank looks for it. A
folder of the same path on another disk lacks the file, even if it is a recent copy.
"""

import os
import platform
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.errors import LaunchError
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_first
from dsgd_bench.io.trial_folder import PROBE_PREFIX
from dsgd_bench.study import results_folder

if TYPE_CHECKING:
    from dsgd_bench.fabric.base import Fabric

WAIT_SECONDS, POLL_SECONDS = 5.0, 0.1
"""Time that a network file system gets to show a new file, and between two looks."""

MAX_NAMED_HOSTS = 3

NOT_SHARED = "the results folder is not shared by all nodes"
"""Start of the error message, by which the launching process recognizes it."""


@contextmanager
def probe_file(folder: Path) -> Iterator[str]:
    """Keep a file with a new name in `folder`, and yield the name.

    Raises
    ------
    TraceError
        If the folder cannot be written.
    """
    path = folder / f"{PROBE_PREFIX}{secrets.randbits(64)}"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        path.touch()
    except OSError as error:
        raise results_folder.unwritable_error(folder, error) from None
    try:
        yield path.name
    finally:
        with suppress(OSError):
            path.unlink()


def check_on_rank(folder: Path, probe: str) -> None:
    """Raise a `LaunchError` unless this rank finds the launching process's `probe`."""
    if not _appears(folder / probe):
        raise _not_shared_error(folder.parent, [platform.node()])


def raise_if_reported(message: str) -> None:
    """Raise a rank's error in the launching process, if it comes from this check."""
    if message.startswith(NOT_SHARED):
        raise LaunchError(message)


def check_in_job(folder: Path, fabric: "Fabric") -> None:
    """Raise a `LaunchError` on all ranks unless they share `folder`. Collective."""

    def find_outsiders(probe: str | None) -> list[str]:
        is_shared = _appears(folder / fabric.gather(probe)[0])
        return list(filter(None, fabric.gather("" if is_shared else platform.node())))

    if fabric.rank:
        hosts = find_outsiders(None)
    else:
        with probe_file(folder) as probe:
            hosts = find_outsiders(probe)
    if hosts:
        raise _not_shared_error(folder, hosts)


def _appears(path: Path) -> bool:
    """Return whether a file exists, or appears within `WAIT_SECONDS`."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not os.access(path, os.F_OK):
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_SECONDS)
        for parent in reversed(path.parents):  # opening it drops NFS's cached lookups
            with suppress(OSError):
                os.close(os.open(parent, os.O_RDONLY | os.O_DIRECTORY))
    return True


def _not_shared_error(folder: Path, hosts: Sequence[str]) -> LaunchError:
    names = join_first(list(dict.fromkeys(map(printable, hosts))), MAX_NAMED_HOSTS)
    return LaunchError(
        f"{NOT_SHARED}: a new file in {folder} is not visible to ranks on "
        f"{names}: give --results an absolute path on a shared file system"
    )
