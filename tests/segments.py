"""Pytest plugin that removes the segments that killed ranks leave in ``/dev/shm``.

Many tests abort or kill an MPI job. The package cleans up after its own ranks, but
those of a plain script have no record of their files.
"""

import glob
import math
import os
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from dsgd_bench.host import shared_memory


def pytest_configure(config: pytest.Config) -> None:
    if not config.option.with_mpi and "PYTEST_XDIST_WORKER" not in os.environ:
        folder = shared_memory.SHM
        config.add_cleanup(partial(remove_new_segments, folder, list_segments(folder)))


def list_segments(folder: Path) -> set[Path]:
    """Return the files that this user's MPI libraries have in a folder."""
    segments = set()
    for pattern in (*shared_memory.INIT_FILES, *shared_memory.WINDOW_FILES):
        for path in folder.glob(pattern):
            with suppress(FileNotFoundError):  # its job has just ended
                if path.lstat().st_uid == os.getuid():
                    segments.add(path)
    return segments


def remove_new_segments(folder: Path, earlier: set[Path]) -> None:
    """Remove the files of dead ranks, and the new segments that no process uses."""
    shared_memory.remove_leftovers(folder)
    if shared_memory.sees_all_processes():  # or another container may be using them
        for path in list_segments(folder) - earlier:
            shared_memory.remove_unused(glob.escape(path.name), math.inf, folder)
