"""Input files of trials: content hashes, and redirection to the copies kept for a job.

An input is a file or a directory. A submitted job whose input has been edited reads the
copy that `submit` kept, so code that opens an input resolves its path with
`apply_redirects`.
"""

import hashlib
import os
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache
from itertools import islice
from pathlib import Path
from typing import Any

from dsgd_bench.io import input_caches
from dsgd_bench.io.trial_folder import JOB, LOCK

MAX_HASHED_BYTES = 4 * 2**30
"""Larger inputs are identified by size and modification time instead of content."""

MAX_DIRECTORY_FILES = 20_000
"""A directory with more files is not hashed. It is recognized by its file names and a
sample of their content."""

TIMESTAMP_RESOLUTION_SECONDS = 2.0
"""Two writes within this time may leave a file with the same timestamps."""

MAX_HASHED_CACHE_BYTES = 2**28
"""A larger cache is recognized by its size alone."""

TRIED_ADDITIONS = 64
"""Most points in time from which `find_added` assumes that files were added."""

_TRIAL_FOLDER = re.compile(r"[0-9a-f]{12}")

_copies: dict[str, str] = {}
"""Maps a path as written in the study to the copy that this process reads instead."""

_watched: dict[str, Path] = {}
"""Maps a path as written in the study to a directory that may get caches."""

_members: dict[str, dict[str, str]] = {}
"""The hash of a directory that this process has read -> the hashes of its files."""


class TooManyFilesError(OSError):
    """A directory has more than `MAX_DIRECTORY_FILES` files."""


def redirect(copies: Mapping[str, str]) -> None:
    """Set the mapping that `apply_redirects` uses until the next call."""
    _copies.clear()
    _copies.update(copies)


def apply_redirects(value: Any) -> Any:
    """Return a path, or a nested setting, with redirected paths replaced."""
    if not _copies:
        return value
    if isinstance(value, str):
        return _copies.get(value, value)
    if isinstance(value, dict):
        return {key: apply_redirects(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(map(apply_redirects, value))
    return value


def change_key(path: Path) -> tuple[int, ...]:
    """Return a cache key that changes whenever the file at `path` may have changed."""
    try:
        status = path.stat()
    except (OSError, ValueError):
        return ()
    key = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    recent = time.time() - status.st_ctime < TIMESTAMP_RESOLUTION_SECONDS
    return (*key, time.monotonic_ns()) if recent else key


def member_files(path: Path) -> list[Path]:
    """Return the regular files of an input: the file itself, or those in a directory.

    A workload's caches are left out.

    Raises
    ------
    OSError
        If a directory cannot be read or has too many files.
    """
    if not path.is_dir():
        return [path] if path.is_file() else []
    caches = input_caches.read(path)
    data = (file for file in _walk(path, set()) if not _is_cache(file, caches))
    files = list(islice(data, MAX_DIRECTORY_FILES + 1))
    if len(files) > MAX_DIRECTORY_FILES:
        raise TooManyFilesError(f"it has more than {MAX_DIRECTORY_FILES} files")
    return files


def total_bytes(path: Path) -> int:
    """Return the size of an input's `member_files`."""
    return sum(file.stat().st_size for file in member_files(path))


def content_hash(path: Path, *, is_limited: bool = True) -> str:
    """Return the SHA-256 hash of a file or directory, or "" if it is neither.

    If `is_limited`, no content is read of an input beyond `MAX_HASHED_BYTES`.

    Raises
    ------
    OSError
        If it cannot be read, or is a directory with too many files.
    """
    hashes = _hash_members(path, is_limited=is_limited)
    if not path.is_dir():
        return "".join(hashes.values())
    sha256 = _combine(hashes)
    _members[sha256] = hashes
    return sha256


def list_changed(directory: Path, sha256: str) -> list[str]:
    """Return the files that differ from when a directory had this hash.

    If this process never saw that content, the file that was modified last is returned.
    """
    hashes = _hash_members(directory)
    if (earlier := _members.get(sha256)) is None:
        return _sort_by_age(directory, hashes)[0][-1:]
    return sorted({name for name, _ in hashes.items() ^ earlier.items()})


def find_added(directory: Path, sha256: str) -> list[str]:
    """Return the files without which a directory has this hash, or an empty list.

    Added files are the newest, and they follow a gap in the modification times.
    """
    hashes = _hash_members(directory)
    if (earlier := _members.get(sha256)) is not None:
        is_intact = earlier.items() <= hashes.items()
        return sorted(hashes.keys() - earlier.keys()) if is_intact else []
    names, times = _sort_by_age(directory, hashes)
    cuts = sorted(range(1, len(names)), key=lambda k: times[k - 1] - times[k])
    for cut in cuts[:TRIED_ADDITIONS]:
        added = set(names[cut:])
        if _combine({x: hashes[x] for x in hashes if x not in added}) == sha256:
            return sorted(added)
    return []


def watch(text: str, directory: Path) -> None:
    """Let `recording_caches` observe the directory that a setting names as `text`."""
    _watched[text] = directory.absolute()


@contextmanager
def recording_caches(settings: Mapping[str, Any]) -> Iterator[None]:
    """Record the files that the block adds to the watched directories in `settings`."""
    before = {}
    for text, directory in _watched.items():
        if repr(text) in repr(settings):
            with suppress(OSError):
                before[directory] = set(member_files(directory))
    try:
        yield
    finally:
        for directory, files in before.items():
            with suppress(OSError):
                added = sorted(set(member_files(directory)) - files)
                input_caches.add(directory, {x: _sign_cache(x) for x in added})


def _is_cache(file: Path, recorded: Mapping[Path, set[str]]) -> bool:
    if file in recorded:
        return _sign_cache(file) in recorded[file]
    return input_caches.KNOWN_CACHE.fullmatch(file.name) is not None


def _sign_cache(file: Path) -> str:
    size = file.stat().st_size
    if size > MAX_HASHED_CACHE_BYTES:
        return str(size)
    return _file_hash(file, change_key(file))


def _hash_members(path: Path, *, is_limited: bool = True) -> dict[str, str]:
    """Return the hash of each of the `member_files`, by its relative path."""
    files = member_files(path)
    nbytes = sum(file.stat().st_size for file in files)
    too_large = is_limited and nbytes > MAX_HASHED_BYTES
    return {
        str(file.relative_to(path)): (
            _metadata_hash(file) if too_large else _file_hash(file, change_key(file))
        )
        for file in files
    }


def _combine(hashes: Mapping[str, str]) -> str:
    digest = hashlib.sha256()
    for name, file_hash in hashes.items():
        digest.update(os.fsencode(f"{name}\0{file_hash}\0"))
    return digest.hexdigest()


def _sort_by_age(directory: Path, names: Iterable[str]) -> tuple[list[str], list[int]]:
    """Return the names of files, the oldest first, and their modification times."""
    pairs = sorted(((directory / name).stat().st_mtime_ns, name) for name in names)
    return [name for _, name in pairs], [modified for modified, _ in pairs]


def _walk(directory: Path, visited: set[Path]) -> Iterator[Path]:
    """Yield files in sorted order, without hidden files, bytecode and study results."""
    if directory.resolve() in visited:  # a cycle of symbolic links
        return
    visited.add(directory.resolve())
    entries = sorted(directory.iterdir())
    if any(map(_is_trial_folder, entries)):
        return
    for entry in entries:
        if entry.name.startswith(".") or entry.name == "__pycache__":
            continue
        if entry.is_dir():
            yield from _walk(entry, visited)
        elif entry.is_file():
            yield entry


def _is_trial_folder(path: Path) -> bool:
    return bool(_TRIAL_FOLDER.fullmatch(path.name)) and any(
        (path / name).exists() for name in (JOB, LOCK)
    )


@lru_cache(maxsize=MAX_DIRECTORY_FILES)  # inputs are verified before every trial
def _file_hash(path: Path, _version: tuple[int, ...]) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _metadata_hash(path: Path) -> str:
    status = path.stat()
    return hashlib.sha256(f"{status.st_size} {status.st_mtime_ns}".encode()).hexdigest()
