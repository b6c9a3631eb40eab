"""Discovery and verification of the input files that trials read at run time.

Input tables, machine profiles and plug-in code are not handled here:
their content is embedded in the trial when the study is read.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, lru_cache
from pathlib import Path
from typing import Any

import msgspec
from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import input_files, printing
from dsgd_bench.plugins import loader
from dsgd_bench.problems.registry import user_arguments
from dsgd_bench.spec.input_file import InputFile
from dsgd_bench.spec.trial import ProblemSpec, Trial

OUTPUT_WORDS = frozenset(("out", "output", "log", "cache", "save", "tmp", "scratch"))
"""A plug-in setting with one of these words in its name is not an input."""

DIRECTORY_WORDS = frozenset(
    ("dir", "directory", "folder", "path", "root", "data", "dataset")
)
"""A plug-in setting with one of these words in its name may name a directory."""


_submitted: dict[Path, Sequence[Trial]] = {}
"""The store and the trials of the enclosing `as_submitted`, if any."""


@contextmanager
def as_submitted(trials: Sequence[Trial], store: Path) -> Iterator[None]:
    """Let the studies that are read in the block have the inputs of a job's trials."""
    _submitted[store] = trials
    try:
        yield
    finally:
        del _submitted[store]


def reset_redirects() -> None:
    """Redirect only the changed inputs of `as_submitted`; raise as `verify` does."""
    copies: dict[str, str] = {}
    for store, trials in _submitted.items():
        for trial in {trial.inputs: trial for trial in trials}.values():
            copies |= verify(trial, store)
    input_files.redirect(copies)


def candidate_paths(trial: Trial) -> Iterator[tuple[str, str, str]]:
    """Yield (section, setting, text) for every string that may be an input's path."""
    problem, algorithm = trial.problem, trial.algorithm
    passed = user_arguments(problem)
    for setting, text in _nested_strings(problem.settings):
        is_users = loader.is_pinned(problem.kind) or setting.split(".")[0] in passed
        if is_users or setting == "file":
            yield "problem", setting, text
    for setting, text in _nested_strings(algorithm.settings):
        graph, _, arguments = text.partition(":")
        if graph == "file":
            yield "algorithm", setting, arguments
        elif loader.is_pinned(graph):
            yield from (
                ("algorithm", setting, argument) for argument in arguments.split(":")
            )
        elif loader.is_pinned(algorithm.kind):
            yield "algorithm", setting, text
    if trial.compute.trace:
        yield "compute", "trace", trial.compute.trace


def with_inputs(trials: Iterable[Trial]) -> tuple[Trial, ...]:
    """Return the trials with the current content hashes of their input files.

    Raises
    ------
    ConfigError
        If an input file exists but cannot be read.
    """
    hash_once = cache(_hash)

    def inputs_of(trial: Trial) -> Iterator[InputFile]:
        for section, setting, text in candidate_paths(trial):
            path = resolve(input_files.apply_redirects(text), trial)
            if path and _is_input(setting, text, path) and hash_once(path):
                file = InputFile(section, text, hash_once(path))
                yield structs.replace(file, reading=_reading(trial, file, path) or 0)

    return tuple(
        structs.replace(trial, inputs=tuple(dict.fromkeys(inputs_of(trial))))
        for trial in trials
    )


def resolve(text: str, trial: Trial) -> Path | None:
    """Return the existing path that `text` names, or None.

    A relative path is looked up in the working directory, then beside the trial's
    plug-ins, which may open it relative to their ``__file__``.
    """
    path = Path(os.path.expanduser(text))  # noqa: PTH111 (Path's raises for "~word")
    locations = (Path(source.place) for source in trial.sources.values())
    folders = [
        Path(),
        *(location.parent for location in locations if location.is_absolute()),
    ]
    paths = (folder / path for folder in folders) if text else ()
    return next(filter(os.path.exists, paths), None)


def names_input(setting: str, text: str, trial: Trial) -> bool:
    """Return whether one of the `candidate_paths` is an input, hashed or not."""
    path = resolve(text, trial)
    return path is not None and _is_input(setting, text, path)


def copy_path(store: Path, file: InputFile) -> Path:
    """Return the path of `submit`'s copy of an input, which keeps its file name."""
    return store / file.sha256 / (Path(file.path).name or "input")


def verify(trial: Trial, store: Path) -> dict[str, str]:
    """Check that a trial's inputs are unchanged; return copies of those that are not.

    Parameters
    ----------
    trial : Trial
        The trial, with the hashes recorded when its study was read.
    store : Path
        The folder in which `submit` keeps copies.

    Raises
    ------
    ConfigError
        If an input has changed or is missing, and there is no copy of it.
    """
    copies = {}
    store = next(iter(_submitted), store)  # a pilot's runs are in other folders
    for file in trial.inputs:
        path, copy = resolve(file.path, trial), copy_path(store, file)
        if path and _has_hash(path, file.sha256):
            _check_reading(trial, file, path)
            continue
        if not _has_hash(copy, file.sha256):
            change = "has changed" if path else "was removed"
            raise ConfigError(
                f"the input file {file.path} {change} after the study was read: "
                "restore it, or run or submit the study again to use the new content"
            )
        _check_reading(trial, file, copy)
        copies[file.path] = str(copy.absolute())
    return copies


def _check_reading(trial: Trial, file: InputFile, path: Path) -> None:
    if _reading(trial, file, path) not in (None, file.reading):
        raise ConfigError(
            f"the data file {file.path} is read differently by this version than when "
            "the trial was created: run or submit the study again"
        )


def _reading(trial: Trial, file: InputFile, path: Path) -> int | None:
    """Return the revision of an input's reading; None if it cannot be read."""
    if file.section != "problem" or file.path != trial.problem.settings.get("file"):
        return 0
    return _revision(msgspec.json.encode(trial.problem), path, file.sha256)


@lru_cache  # the trials of a study share few problems
def _revision(problem: bytes, path: Path, _sha256: str) -> int | None:
    from dsgd_bench.problems.datafiles import of_problem  # rarely needed

    spec = msgspec.json.decode(problem, type=ProblemSpec)
    with suppress(ConfigError):  # it is reported when the problem is built
        return of_problem.revision(spec, path) if of_problem.data_file(spec) else 0
    return None


def _has_hash(path: Path | None, sha256: str) -> bool:
    with suppress(OSError):
        return path is not None and input_files.content_hash(path) == sha256
    return False


def _nested_strings(value: Any, setting: str = "") -> Iterator[tuple[str, str]]:
    """Yield every string in nested settings, with the name of its setting."""
    if isinstance(value, str):
        yield setting, value
    elif isinstance(value, Mapping):
        for key in sorted(value, key=str):
            yield from _nested_strings(
                value[key], f"{setting}.{key}" if setting else str(key)
            )
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _nested_strings(item, setting)


def _is_input(setting: str, text: str, path: Path) -> bool:
    name_parts = set(re.split(r"[\W_]+", setting.lower()))
    if name_parts & OUTPUT_WORDS:
        return False
    if not path.is_dir():
        return True
    # A word such as "tests" may match a directory by chance, and the working directory
    # holds results and much else that changes between runs.
    named_as_directory = "/" in text or bool(name_parts & DIRECTORY_WORDS)
    return named_as_directory and not Path.cwd().is_relative_to(path.resolve())


def _hash(path: Path) -> str:
    """Return the content hash of an input, or "" if it cannot have one."""
    try:
        return input_files.content_hash(path)
    except input_files.TooManyFilesError as error:
        printing.print_stderr(
            f"dsgd-bench: warning: changes to the directory {path} are not detected, "
            f"because {error}: use another --results folder after changing it"
        )
        return ""
    except OSError as error:
        raise ConfigError(
            f"the input file {error.filename or path} cannot be read "
            f"({error.strerror}): check its permissions"
        ) from None
