"""Download of published data sets. This is the only module that uses the network.

Only the command ``dsgd-bench data fetch`` imports it; no rank ever downloads.
"""

import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import catalog
from dsgd_bench.problems.catalog import DataSet, PublishedFile

CHUNK_BYTES = 2**18
"""Bytes read from the network between progress updates."""

ProgressBarFactory = Callable[[PublishedFile], Any]
"""Callback that returns a pooch-compatible progress bar for a file's download."""


def fetch(
    data_set: DataSet, folder: Path, make_progress_bar: ProgressBarFactory
) -> None:
    """Download and verify the missing or corrupt files of a data set.

    A file gets its final name only after it has arrived completely with the right
    checksum, so an interrupted download cannot be mistaken for a valid file.

    Parameters
    ----------
    data_set : DataSet
        Data set to download.
    folder : Path
        Data folder, created if necessary.
    make_progress_bar : callable
        Called for each file that is checked or downloaded; see `ProgressBarFactory`.

    Raises
    ------
    ConfigError
        If pooch is not installed, a file cannot be downloaded or written, or the
        download differs from the published file.
    """
    if catalog.is_intact(data_set, folder):
        return
    pooch = _import_pooch(data_set, folder)
    for file in data_set.archives:
        try:
            pooch.retrieve(
                data_set.url + file.name,
                known_hash=f"md5:{file.md5}",
                fname=file.name,
                path=data_set.subfolder(folder),
                downloader=pooch.HTTPDownloader(
                    progressbar=make_progress_bar(file), chunk_size=CHUNK_BYTES
                ),
            )
        except (OSError, ValueError) as error:  # requests' errors are OSError
            raise ConfigError(
                f"{data_set.url}{file.name} could not be downloaded "
                f"({_root_cause(error)}); fix the cause and retry, or, on a machine "
                f"with network access, {data_set.manual_instructions(folder)}"
            ) from error
    catalog.read(data_set, folder)


def _import_pooch(data_set: DataSet, folder: Path) -> Any:
    try:
        import pooch
    except ImportError as error:
        raise ConfigError(
            "data fetch needs pooch, which is not installed: pip install "
            f"'dsgd-bench[data]', or {data_set.manual_instructions(folder)}"
        ) from error
    pooch.get_logger().setLevel(logging.WARNING)  # the progress bar replaces its log
    return pooch


def _root_cause(error: BaseException) -> str:
    """Return the message of the root cause, which requests wraps three times."""
    while error.__context__ is not None:
        error = error.__context__
    return str(error).split(". ")[0].rstrip(".")
