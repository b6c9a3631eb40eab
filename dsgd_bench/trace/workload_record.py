"""The record of what the user's code has read and built for a trial: ``workload.json``.

A trial's id covers only that code and its arguments. The record has paths of the user's
project, so it is kept beside the trace, and is never published.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct, structs

from dsgd_bench.errors import TraceError
from dsgd_bench.io import files, formats, input_files
from dsgd_bench.plugins.held_data import DataSummary
from dsgd_bench.spec.trial import Trial

RECORD_FILE = "workload.json"


class WorkloadRecord(Struct, frozen=True):
    """The files, libraries and fingerprint of one build of a problem.

    Attributes
    ----------
    seed : int
        The seed of that build, which need not be the trial's.
    has_files : bool
        Whether the build was observed; an earlier trace gives only summaries.
    files : dict of str to str
        The hash of each file that was read, by `name_file` and, since format 2, without
        its credentials; empty if it was also written.
        A name such as ``images/*/*.png`` stands for many files, and before format 3 for
        a sample of one folder's.
    built : tuple of str
        Those of `files` that the user's function has read, other than Python modules.
    packages : dict of str to str
        The version of each installed package that the user's code imports.
    summaries : dict
        Summaries of the sizes, samples and initial model; see `problems.fingerprint`.
    losses : dict of int to list of float
        The initial model's losses on a few batches, by their size.
    data : dict of str to DataSummary
        The data in memory, by attribute. This and the rest are empty in format 1.
    native_files : dict of str to str
        A signature of each file that a data set maps, or reads in native code.
    named_files : dict of str to str
        A signature of each such file that the code names, to explain other `data`.
    optimizer : dict of str to str
        The settings of a plug-in optimizer's parameter groups, and its scheduled rates.
    optimizer_steps : list of float
        A summary of the change that its first steps make to the model.
    """

    seed: int = 0
    has_files: bool = False
    files: dict[str, str] = {}
    built: tuple[str, ...] = ()
    packages: dict[str, str] = {}
    summaries: dict[str, list[list[float]]] = {}
    losses: dict[int, list[float]] = {}
    data: dict[str, DataSummary] = {}
    native_files: dict[str, str] = {}
    named_files: dict[str, str] = {}
    optimizer: dict[str, str] = {}
    optimizer_steps: list[float] = []
    dsgd_format: int = formats.WORKLOAD_RECORD.version


def list_problem_sources(trial: Trial) -> list[str]:
    """Return the hashes of the plug-ins that define a trial's problem."""
    text = repr((trial.problem.kind, trial.problem.settings))
    return sorted(digest for digest in trial.sources if f"@{digest}" in text)


def find_project(trial: Trial) -> Path:
    """Return the folder from which the record of a trial names files."""
    first, *_ = list_problem_sources(trial) or sorted(trial.sources)
    place = trial.sources[first].place
    return Path(place).parent if place.endswith(".py") else Path.cwd()


def name_file(path: Path, project: Path) -> str:
    """Return a file's name in a record, which stays valid if the project is moved."""
    is_inside = path.is_relative_to(project) or path.is_relative_to(Path.cwd())
    name = os.path.relpath(path, project) if is_inside else str(path)
    return os.fsencode(name).decode(errors="replace")


def add_files(folder: Path, trial: Trial, paths: Iterable[Path]) -> None:
    """Add the modules that were first loaded in a trial's training to its record."""
    if record := read(folder / RECORD_FILE):
        project, hashes = find_project(trial), dict(record.files)
        for path in paths:
            with suppress(OSError):
                hashes[name_file(path, project)] = input_files.content_hash(path)
        write(folder / RECORD_FILE, structs.replace(record, files=hashes))


def read(path: Path) -> WorkloadRecord | None:
    """Return a record; None if there is none that this version can read."""
    with suppress(OSError, ValueError, RecursionError, TraceError):
        record = msgspec.json.decode(files.read_bytes(path), type=WorkloadRecord)
        formats.WORKLOAD_RECORD.check(record.dsgd_format, path, TraceError)
        return record
    return None


def write(path: Path, record: WorkloadRecord) -> None:
    """Write a record, unless its folder is not writable, which the run reports."""
    with suppress(OSError):
        files.write_bytes(path, msgspec.json.encode(record) + b"\n")
