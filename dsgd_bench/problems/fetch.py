"""Download of published data sets. This is the only module that uses the network.

Only the command ``dsgd-bench data fetch`` imports it; no rank ever downloads.
"""

import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.problems import catalog, foldoc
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
    for file in data_set.archives:
        _download(
            [data_set.url],
            data_set.subfolder(folder) / file.name,
            f"md5:{file.md5}",
            make_progress_bar(file),
            data_set.manual_instructions(folder),
        )
    catalog.read(data_set, folder)


def fetch_foldoc(folder: Path, make_progress_bar: ProgressBarFactory) -> None:
    """Extract the reference text from Debian's package, unless the text is intact.

    The package is downloaded unless it is next to the text. Otherwise as `fetch`.
    """
    text = foldoc.text_path(folder)
    if foldoc.is_reference_text(text):
        return
    package = text.with_name(foldoc.PACKAGE_NAME)
    if not foldoc.is_package(package):
        _download(
            foldoc.URLS,
            package,
            f"sha256:{foldoc.PACKAGE_SHA256}",
            make_progress_bar(PublishedFile(package.name, "", foldoc.PACKAGE_BYTES)),
            f"download {package.name} from {foldoc.URLS[0]} into {package.parent} and "
            "repeat this command",
        )
    try:
        files.write_bytes(text, foldoc.extract_text(files.read_bytes(package)))
    except OSError as error:
        raise ConfigError(
            f"{text} cannot be written ({error.strerror or error}): fix the cause, or "
            "give another --folder"
        ) from error


def _download(
    urls: Sequence[str], path: Path, checksum: str, progress_bar: Any, manual: str
) -> None:
    """Download `path` from the first of the base `urls` that has it intact."""
    try:
        import pooch
    except ImportError as error:
        raise ConfigError(
            "data fetch needs pooch, which is not installed: pip install pooch, "
            f"or {manual}"
        ) from error
    pooch.get_logger().setLevel(logging.WARNING)  # the progress bar replaces its log
    downloader = pooch.HTTPDownloader(progressbar=progress_bar, chunk_size=CHUNK_BYTES)
    failures = []
    for url in urls:
        try:
            pooch.retrieve(
                url + path.name,
                known_hash=checksum,
                fname=path.name,
                path=path.parent,
                downloader=downloader,
            )
        except (OSError, ValueError) as error:  # requests' errors are OSError
            cause = _root_cause(error)
            failures.append(f"{url}{path.name} could not be downloaded ({cause})")
        else:
            return
    raise ConfigError(
        f"{'; '.join(failures)}; fix the cause and retry, or, on a machine with "
        f"network access, {manual}"
    )


def _root_cause(error: BaseException) -> str:
    """Return the message of the root cause, which requests wraps three times."""
    while error.__context__ is not None:
        error = error.__context__
    return str(error).split(". ")[0].rstrip(".")
