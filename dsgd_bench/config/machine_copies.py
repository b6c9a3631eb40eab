"""Permissions of the files and folders that get values of a private machine file.

The values reach job files, traces, logs, job scripts and the report, so a study's
results folder is protected as a whole.
"""

import stat
from os import PathLike
from pathlib import Path

from dsgd_bench.batch.records import JOBS_FOLDER
from dsgd_bench.config.shipped import MACHINES, machine_file
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing


def protect(
    copy: Path, machine: str | PathLike[str] | None, *, is_folder: bool = True
) -> None:
    """Close a folder or file to all who cannot read a machine file, or raise.

    It is created if it must be closed. No permission is ever added.

    Raises
    ------
    ConfigError
        If the permissions cannot be changed.
    """
    if machine is None:
        return
    source = machine_file(machine)
    parents, place = source.resolve().parents, copy.resolve()
    if MACHINES.resolve() in parents or place / JOBS_FOLDER in parents:
        return
    try:
        # The file is also private if a folder that is not above the copy hides it.
        needed = [(x.stat(), stat.S_IXOTH) for x in parents if x not in place.parents]
        needed.append((source.stat(), stat.S_IROTH))
        closed = [(status, bit) for status, bit in needed if not status.st_mode & bit]
        if not closed:
            return
        if is_folder:
            copy.mkdir(parents=True, exist_ok=True)
        else:
            copy.touch()
        own, removed = copy.stat(), stat.S_IRWXO
        for status, bit in closed:
            if status.st_gid != own.st_gid or not status.st_mode & (bit << 3):
                removed |= stat.S_IRWXG
        if own.st_mode & removed:
            copy.chmod(stat.S_IMODE(own.st_mode) & ~removed)
            printing.print_stderr(
                f"dsgd-bench: {copy} gets values of {source}, so it is now as private"
            )
    except OSError as error:
        raise ConfigError(
            f"{copy} cannot be made as private as {source}, whose values it would get "
            f"({error.strerror}): write to a folder of your own, or use a machine file "
            "that others may read"
        ) from None
