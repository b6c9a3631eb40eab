"""Hashes of the files that the user's code reads, for its `WorkloadRecord`."""

import hashlib
import math
import os
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from dsgd_bench.config import inputs
from dsgd_bench.io import credentials, input_files
from dsgd_bench.plugins import dependencies
from dsgd_bench.plugins.opened_files import NATIVE_SUFFIXES, OpenedFiles
from dsgd_bench.plugins.stored_modules import locate_stored
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.workload_record import find_project, name_file

MAX_SINGLE_FILES = 200
"""More files of one type are recorded by folder, as are those of single samples."""

MIN_SIBLING_FOLDERS = 3
"""So many subfolders with samples stand for all; two may be a training and test set."""

FORMAT_2_FOLDER_FILES = 1000
"""The files of a folder whose content a record in format 2 covers."""

SYSTEM_FOLDERS = (
    "/proc/", "/sys/", "/dev/", "/etc/", "/run/", "/lib/", "/lib64/", "/usr/bin/",
    "/usr/include/", "/usr/lib/", "/usr/lib64/", "/usr/local/", "/usr/share/",
)  # fmt: skip
"""Folders without the user's files; some sites keep those in ``/usr/workspace``."""

SETTINGS_SUFFIXES = (
    "",
    ".env",
    ".json",
    ".toml",
    ".yaml",
    ".yml",
    ".ini",
    ".cfg",
    ".txt",
)
MAX_SETTINGS_BYTES = 2**16
"""The files that are hashed without their credentials."""

MAX_SIGNED_BYTES = 2**26
"""Further files that are mapped or read in native code count by size and time."""

_QUOTED_FILE = re.compile(r"""["']([^"'\n\0]{1,200}\.\w{2,11})["']""")


def hash_opened(
    trial: Trial, observed: Sequence[OpenedFiles]
) -> tuple[dict[str, str], tuple[str, ...]]:
    """Return `WorkloadRecord.files` and `built` for what was observed."""
    project = find_project(trial)
    written = {path for each in observed for path in each.written}
    built = {path for each in observed for path in each.built}
    paths = {path for each in observed for path in each.read}
    paths = set(_select_own(paths, trial, project))
    types = Counter(path.suffix for path in paths - written)
    sample_types = Counter(path.suffix for path in paths - written - built)

    hashes, single, folders = {}, [], set()
    for path in sorted(paths):
        name, is_code = name_file(path, project), path.suffix == ".py"
        is_sample = path not in built and sample_types[path.suffix] > 1
        if path in written:
            hashes[name] = ""
        elif not is_code and (is_sample or types[path.suffix] > MAX_SINGLE_FILES):
            folders.add(path.with_name(f"*{path.suffix}"))
        else:
            hashes[name] = hash_file(project / name)
            if path in built and not is_code:
                single.append(name)
    listed = {path for each in observed for path in each.listed}
    for pattern in sorted(_cover_siblings(folders, listed, project)):
        hashes[name_file(pattern, project)] = hash_file(pattern)
    return hashes, tuple(single)


def _cover_siblings(patterns: set[Path], listed: set[Path], project: Path) -> set[Path]:
    """Return ``data/*/*.png`` for ``data/cat/*.png``, since few samples are read."""
    children = {folder for pattern in patterns for folder in pattern.parents}
    counts = Counter(folder.parent for folder in children)
    covering = set()
    for pattern in patterns:
        widest = pattern
        for depth, root in enumerate(pattern.parents):
            if project.is_relative_to(root):  # its other folders may hold outputs
                break
            if counts[root] >= MIN_SIBLING_FOLDERS or root in listed:
                widest = root.joinpath(*["*"] * depth, pattern.name)
        covering.add(widest)
    return covering


def _select_own(paths: set[Path], trial: Trial, project: Path) -> Iterator[Path]:
    """Return the files of the user's whose content the trial's id does not cover."""
    return _select_uncovered((x for x in paths if _is_own(x, project)), trial)


def _is_own(path: Path, project: Path) -> bool:
    name = name_file(path, project)
    # Libraries keep their settings, tokens and caches in hidden folders.
    is_foreign = name.startswith(SYSTEM_FOLDERS) or (name[0] == "/" and "/." in name)
    return not is_foreign and dependencies.is_user_file(str(path), str(project))


def _select_uncovered(paths: Iterable[Path], trial: Trial) -> Iterator[Path]:
    covered = set()
    for source in trial.sources.values():
        covered |= {Path(source.place), *locate_stored(source).values()}
    for file in trial.inputs:
        if path := inputs.resolve(input_files.apply_redirects(file.path), trial):
            covered.add(path.resolve())
    for path in paths:
        real = path.resolve()
        if real.is_file() and covered.isdisjoint((real, *real.parents)):
            yield path


def hash_file(path: Path) -> str:
    """Return the hash of a file, or of the files that a pattern stands for."""
    with suppress(OSError):
        if not path.name.startswith("*"):
            return _hash_settings(path) or input_files.content_hash(path) or "missing"
        root = next(folder for folder in path.parents if folder.name != "*")
        found = root.glob(str(path.relative_to(root).with_name("*")))
        members = sorted(x for x in found if x.suffix == path.suffix and x.is_file())
        parts = [str(member.relative_to(root)) for member in members]
        statuses = [member.stat() for member in members]
        is_large = sum(x.st_size for x in statuses) > input_files.MAX_HASHED_BYTES
        if is_large or len(members) > input_files.MAX_DIRECTORY_FILES:
            parts += [f"{x.st_size} {x.st_mtime_ns}" for x in statuses]
        else:
            parts += map(input_files.content_hash, members)
        return _hash_parts(parts)
    return "missing"


def _hash_parts(parts: Iterable[str]) -> str:
    return hashlib.sha256(os.fsencode("\0".join(parts))).hexdigest()


def _hash_settings(path: Path) -> str:
    """Return the hash of a file without its credentials; "" if it has none."""
    is_settings = path.suffix in SETTINGS_SUFFIXES or path.name.startswith(".env")
    if not (
        is_settings and path.is_file() and path.stat().st_size < MAX_SETTINGS_BYTES
    ):
        return ""
    text = os.fsdecode(path.read_bytes())
    rest = credentials.remove_credentials(text)
    if credentials.is_credential(path.stem):
        rest = ""
    return hashlib.sha256(os.fsencode(rest)).hexdigest() if rest != text else ""


def has_hash(path: Path, sha256: str) -> bool:
    """Return whether a file has a hash, in the current format or an earlier one."""
    with suppress(OSError):
        if sha256 == hash_file(path):
            return True
        if not path.name.startswith("*"):  # format 1 includes the credentials
            return sha256 == input_files.content_hash(path)
        members = sorted(x for x in path.parent.iterdir() if x.suffix == path.suffix)
        read = members[:: math.ceil(len(members) / FORMAT_2_FOLDER_FILES) or 1]
        names = [member.name for member in members]
        return sha256 == _hash_parts([*names, *map(input_files.content_hash, read)])
    return False


def sign_held(
    paths: Collection[Path], trial: Trial, observed: OpenedFiles
) -> dict[str, str]:
    """Return `sign_files` for those files of a data set that have no other hash."""
    if not paths:
        return {}
    project = find_project(trial)
    known = observed.written | {x for x in observed.read if _is_own(x, project)}
    known |= {path.resolve() for path in known}
    unknown = (path for path in paths if path not in known)
    return sign_files(_select_uncovered(unknown, trial), trial)


def sign_files(paths: Iterable[Path], trial: Trial) -> dict[str, str]:
    """Return a signature of each file by its name, without reading a large one."""
    project, signatures = find_project(trial), {}
    signed_bytes = 0
    for path in sorted(paths):
        with suppress(OSError, ValueError):
            status = path.stat()
            signature = f"{status.st_size} {status.st_mtime_ns}"
            signed_bytes += status.st_size
            if signed_bytes <= MAX_SIGNED_BYTES:
                signature = input_files.content_hash(path)
            signatures[name_file(path, project)] = signature
    return signatures


def list_named(trial: Trial) -> set[Path]:
    """Return the files of native libraries that the strings of the user's code name."""
    suffixes, paths = (*NATIVE_SUFFIXES, ".safetensors"), set()
    for source in trial.sources.values():
        for text in source.text, *source.siblings.values():
            for name in _QUOTED_FILE.findall(text):
                if name.endswith(suffixes):
                    paths |= {find_project(trial) / name, Path.cwd() / name}
    return paths
