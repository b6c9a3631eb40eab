"""Discovery and verification of the input files that trials read at run time.

Input tables, machine profiles and plug-in code are not handled here:
their content is embedded in the trial when the study is read.
"""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, lru_cache
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec
from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import input_files, printing
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_first
from dsgd_bench.plugins import loader, opened_files
from dsgd_bench.problems.registry import user_arguments
from dsgd_bench.spec.input_file import InputFile
from dsgd_bench.spec.trial import ProblemSpec, Trial

MAX_LISTED_FILES = 5

_noted: set[tuple[Path, str]] = set()
"""The directories and hashes of whose added files this process has warned."""

_submitted: dict[Path, Sequence[Trial]] = {}
"""The store and the trials of the enclosing `as_submitted`, if any."""

_kept: dict[tuple[str, str], bool] = {}
"""The argument of `keep_arguments`."""


def classify_arguments(trials: Iterable[Trial]) -> dict[tuple[str, str], bool]:
    """Return whether each section and text of `candidate_paths` is a trial's input.

    A setting that has an input also gets an entry, for a copy under another path.
    """
    found: dict[tuple[str, str], bool] = {}
    for trial in trials:
        own = {(file.section, file.path) for file in trial.inputs}
        for section, setting, text in candidate_paths(trial):
            found.setdefault((section, text), False)
            if (section, text) in own:
                found[section, text] = found[f"{section}.{setting}", ""] = True
    return found


def keep_arguments(arguments: Mapping[tuple[str, str], bool]) -> None:
    """Take these arguments of the user's code as inputs, or not, whatever builds show.

    A results folder thus keeps its ids, although a later build only reads its cache.
    """
    _kept.clear()
    _kept.update(arguments)


@contextmanager
def as_submitted(trials: Sequence[Trial], store: Path) -> Iterator[None]:
    """Let the studies that are read in the block have the inputs of a job's trials."""
    _submitted[store] = trials
    keep_arguments(classify_arguments(trials))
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
            is_input = path and _is_input(trial, section, setting, text, path)
            if path and is_input and hash_once(path):
                file = InputFile(section, text, hash_once(path))
                yield structs.replace(file, reading=_reading(trial, file, path) or 0)

    return tuple(
        structs.replace(trial, inputs=tuple(dict.fromkeys(inputs_of(trial))))
        for trial in trials
    )


def resolve(text: str, trial: Trial) -> Path | None:
    """Return the existing path that `text` names, or None.

    A relative path is looked up where a plug-in has changed to, in the working
    directory, and beside the plug-ins, which may open it relative to ``__file__``.
    """
    path = Path(os.path.expanduser(text))  # noqa: PTH111 (Path's raises for "~word")
    locations = (Path(source.place) for source in trial.sources.values())
    folders = [
        *loader.list_working_folders(trial.sources),
        Path(),
        *(location.parent for location in locations if location.is_absolute()),
    ]
    paths = (folder / path for folder in folders) if text else ()
    return next(filter(os.path.exists, paths), None)


def names_input(section: str, setting: str, text: str, trial: Trial) -> bool:
    """Return whether one of the `candidate_paths` is an input, hashed or not."""
    path = resolve(text, trial)
    return path is not None and _is_input(trial, section, setting, text, path)


def watch_directories(trial: Trial) -> None:
    """Have the caches recorded that the user's code writes into its input folders."""
    for section, _, text in candidate_paths(trial) if trial.sources else ():
        path = resolve(input_files.apply_redirects(text), trial)
        is_folder = section == "problem" and path and path.is_dir()
        if path and is_folder and not _holds_working_folder(path):
            input_files.watch(text, path)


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
        found = _find_content(trial, file, [path, copy] if path else [copy])
        if found is None:
            raise ConfigError(
                f"the input file {file.path} {_describe_change(file, path)}: "
                "restore it, or run or submit the study again to use the new content"
            )
        _check_reading(trial, file, found)
        if found == copy:
            copies[file.path] = str(copy.absolute())
        if trial.sources and file.section == "problem" and found.is_dir():
            input_files.watch(file.path, found)
    return copies


def _find_content(trial: Trial, file: InputFile, paths: Sequence[Path]) -> Path | None:
    """Return the first path with an input's content, or else with further files.

    The user's code may write caches at any time, which must not end its sweep.
    """
    for path in paths:
        if _has_hash(path, file.sha256):
            return path
    for path in reversed(paths) if trial.sources and file.section == "problem" else ():
        with suppress(OSError):
            if path.is_dir() and (added := input_files.find_added(path, file.sha256)):
                _note_additions(path, file.sha256, added)
                return path
    return None


def _note_additions(path: Path, sha256: str, added: Sequence[str]) -> None:
    if (path, sha256) not in _noted and not environment.launcher_rank():
        _noted.add((path, sha256))
        printing.print_stderr(
            f"dsgd-bench: warning: {path} has new files ({_list_files(added)}), which "
            "are taken for caches: if they are data, run or submit the study again"
        )


def _describe_change(file: InputFile, path: Path | None) -> str:
    if path is None:
        return "was removed after the study was read"
    names = []
    with suppress(OSError):
        names = input_files.list_changed(path, file.sha256) if path.is_dir() else []
    listed = f" ({_list_files(names)})" if names else ""
    return f"has changed after the study was read{listed}"


def _list_files(names: Sequence[str]) -> str:
    return printable(join_first(names, MAX_LISTED_FILES))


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


def _is_input(trial: Trial, section: str, setting: str, text: str, path: Path) -> bool:
    """Return whether an existing path is read, and not written or named by chance."""
    if path.is_dir() and _holds_working_folder(path):
        return False
    problem = trial.problem
    is_users = loader.is_pinned(problem.kind) or setting != "file"
    if not (trial.sources and (is_users or setting in user_arguments(problem))):
        return True  # a built-in component reads it
    for key in (section, text), (f"{section}.{setting}", ""):
        if key in _kept:
            return _kept[key]
    if section != "problem":  # no build shows what it does
        return "/" in text or not path.is_dir()
    opened = opened_files.of_problem(trial)
    absolute = Path(os.path.abspath(path))  # noqa: PTH100 (as `opened` has it)
    return (
        _is_read(absolute, opened) if path.is_dir() else absolute not in opened.written
    )


def _is_read(directory: Path, opened: opened_files.OpenedFiles) -> bool:
    """Return whether a build has read data in a directory, as far as it shows."""
    read = {x for x in opened.built - opened.written if x.is_relative_to(directory)}
    if read:  # a package may have the name of an argument's value
        return any(file.suffix != ".py" for file in read)
    members = islice(directory.rglob("*"), 100)
    if any(member.suffix in opened_files.NATIVE_SUFFIXES for member in members):
        return True
    if any(file.is_relative_to(directory) for file in opened.written):
        return False
    return any(folder.is_relative_to(directory) for folder in opened.listed)


def _holds_working_folder(directory: Path) -> bool:
    """Return whether a directory holds results, and much else that changes."""
    return Path.cwd().is_relative_to(directory.resolve())


def _hash(path: Path) -> str:
    """Return the content hash of an input, or "" if it cannot have one."""
    try:
        return input_files.content_hash(path)
    except input_files.TooManyFilesError:  # the rule of reuse samples it
        return ""
    except OSError as error:
        raise ConfigError(
            f"the input file {error.filename or path} cannot be read "
            f"({error.strerror}): check its permissions"
        ) from None
