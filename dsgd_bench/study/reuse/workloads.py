"""Description of the user's problem as it is built today, for comparison with records.

A command describes each problem once, from the build that planning needs anyway.
"""

import hashlib
import math
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
import numpy as np
from msgspec import structs

from dsgd_bench.arrays import to_host
from dsgd_bench.config import inputs
from dsgd_bench.config.identity import with_first_paths
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import input_files
from dsgd_bench.io.escape import printable
from dsgd_bench.plugins import dependencies, loader, opened_files
from dsgd_bench.plugins.stored_modules import locate_stored
from dsgd_bench.problems import fingerprint
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.plugin import PluginProblem
from dsgd_bench.spec.samples import SampleFingerprint
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import problem_cache
from dsgd_bench.trace import workload_record
from dsgd_bench.trace.workload_record import WorkloadRecord, find_project, name_file

LOSS_TOLERANCE = 1e-3
"""Largest relative difference between equal losses, which other processors round."""

MAX_SINGLE_FILES = 200
"""More files of one type are recorded by folder, as are those of single samples."""

MAX_FOLDERS, MAX_FOLDER_FILES = 16, 1000
"""Such folders that are recorded, and the files of each whose content is read."""

MAX_STUDY_SEED = 2**62
"""Larger seeds are those of searches."""

SYSTEM_FOLDERS = (
    "/proc/", "/sys/", "/dev/", "/etc/", "/run/", "/lib/", "/lib64/", "/usr/bin/",
    "/usr/include/", "/usr/lib/", "/usr/lib64/", "/usr/local/", "/usr/share/",
)  # fmt: skip
"""Folders without the user's files; some sites keep those in ``/usr/workspace``."""

_records: dict[Hashable, dict[int, WorkloadRecord]] = {}
"""This command's descriptions of each problem, by seed."""

_confirmed: set[Hashable] = set()


def forget() -> None:
    """Let the next command build the problems again, whose files may be edited."""
    _records.clear()
    _confirmed.clear()
    problem_cache.release()


def identify(trial: Trial) -> bytes:
    """Return a key that the trials share whose problem is built in the same way."""
    trial = with_first_paths(trial)
    spec = trial.problem
    hashes = [file.sha256 for file in trial.inputs if file.section == "problem"]
    table = spec.kind, spec.dtype, spec.settings, hashes
    return msgspec.json.encode(table, order="sorted")


def find_edited_input(trial: Trial, stored: Trial) -> str:
    """Return a file that two trials' problem names, if it had other contents; or ""."""
    if trial.problem == stored.problem:
        before = {x.path: x.sha256 for x in stored.inputs if x.section == "problem"}
        for file in trial.inputs:
            if before.get(file.path, file.sha256) != file.sha256:
                return file.path
    return ""


def describe(trial: Trial, seed: int | None = None) -> WorkloadRecord:
    """Return the record of a trial's problem, by default for any seed.

    It is empty unless the user's code builds the problem.

    Raises
    ------
    ConfigError
        If the problem cannot be built.
    """
    digests = workload_record.list_problem_sources(trial)
    if not digests:
        return WorkloadRecord()
    known = _records.setdefault((identify(trial), find_project(trial)), {})
    if seed is None:
        first = 0 if trial.seed > MAX_STUDY_SEED else trial.seed - trial.repeat
        seed = next(iter(known), first)
    if seed not in known:
        record = _take_fingerprint(structs.replace(trial, seed=seed))
        hashes, built = _hash_opened_files(trial, digests)
        packages = loader.list_imported_versions(digests)
        known[seed] = structs.replace(
            record, has_files=True, files=hashes, built=built, packages=packages
        )
    return known[seed]


def store(trial: Trial, folder: Path) -> None:
    """Write the record of a trial that starts, if it runs any code of the user's.

    Raises
    ------
    ConfigError
        If a file has been edited during this command.
    """
    if not trial.sources:
        return
    record, project = describe(trial), find_project(trial)
    for name in record.built:
        if _hash(project / name) != record.files[name]:
            raise ConfigError(
                f"{printable(name)}, which the workload reads, has changed after the "
                "study was read: restore it, or run or submit the study again"
            )
    workload_record.write(folder / workload_record.RECORD_FILE, record)


def find_change(trial: Trial, stored: WorkloadRecord) -> str:
    """Return a clause that says how a problem differs from a record of it, or "".

    Raises
    ------
    ConfigError
        If it also differs between two builds, so that no trial could ever be reused.
    """
    today, project = describe(trial, stored.seed), find_project(trial)
    # Contents are compared first, because the data may have been moved.
    current, earlier = set(today.files.values()), set(stored.files.values())
    for name, sha256 in stored.files.items():
        is_written = not sha256 or today.files.get(name) == ""
        if not (is_written or sha256 in current or sha256 == _hash(project / name)):
            return f"{printable(name)} has changed"
    for name in today.built if stored.has_files else ():
        if today.files[name] not in earlier and name not in stored.files:
            return f"the workload now reads {printable(name)}"
    if part := _compare_fingerprints(stored, today):
        _check_reproducible(structs.replace(trial, seed=stored.seed), today)
        return f"the workload differs in its {part}"
    return ""


def convert_fingerprint(stored: Trial, samples: SampleFingerprint) -> WorkloadRecord:
    """Return what the trace of a trial without a record tells about its problem."""
    sizes, *first = map(list, samples.summaries)
    return WorkloadRecord(
        stored.seed, summaries={"sizes": [sizes], _name_first_samples(stored): first}
    )


def _name_first_samples(trial: Trial) -> str:
    if trial.problem.kind == "torch":
        return "first samples"
    return f"gradients of {trial.problem.batch} samples"


def _take_fingerprint(trial: Trial) -> WorkloadRecord:
    problem = problem_cache.build_problem(trial)
    summaries = {"sizes": [[0.0, float(problem.samples), float(problem.dimension)]]}
    if not trial.trains:  # a benchmark's times depend on neither samples nor weights
        return WorkloadRecord(trial.seed, summaries=summaries)
    extras = extras_of(problem)
    with opened_files.observe(opened_files.of_problem(trial)):
        first, summaries["samples"] = extras.summarize_samples()
        losses = extras.compute_initial_losses()
        if isinstance(problem, PluginProblem):
            with problem.preserve_state():
                first = fingerprint.fingerprint(problem, trial.problem.batch)["data"]
    initial = fingerprint.summarize_array(to_host(problem.initial()))
    summaries |= {_name_first_samples(trial): first, "initial model": [initial]}
    return WorkloadRecord(trial.seed, summaries=summaries, losses=losses)


def _compare_fingerprints(first: WorkloadRecord, second: WorkloadRecord) -> str:
    """Return the name of a part that both records have, and in which they differ."""
    for part, summaries in first.summaries.items():
        other = second.summaries.get(part)
        if summaries and other and not fingerprint.summaries_match(summaries, other):
            return part
    for batch in first.losses.keys() & second.losses.keys():
        if not np.allclose(first.losses[batch], second.losses[batch], LOSS_TOLERANCE):
            return "initial loss"
    return ""


def _check_reproducible(trial: Trial, today: WorkloadRecord) -> None:
    """Build a problem once more, where possible in a new interpreter, as a rank does.

    That also exposes random numbers that are drawn on import, and the order of a set.
    """
    if identify(trial) in _confirmed:
        return
    problem_cache.release()
    if environment.is_rank():  # forking is unsafe
        second = _take_fingerprint(trial)
    else:
        with environment.scratch_folder() as folder:
            subprocess.run(
                [sys.executable, "-P", "-m", __name__, str(folder / "record")],
                input=trial.to_json().encode(),
                env=os.environ | {"PYTHONPATH": os.pathsep.join(map(str, sys.path))},
                capture_output=True,
                check=False,  # the trials report an error of the build
            )
            second = workload_record.read(folder / "record") or today
    if part := _compare_fingerprints(today, second):
        raise ConfigError(
            f"the workload differs in its {part} between two builds with the same "
            "seed, so its trials cannot be compared: seed every random number "
            "generator, draw nothing on import, and sort sets and listings of files"
        )
    _confirmed.add(identify(trial))


def _hash_opened_files(
    trial: Trial, digests: Sequence[str]
) -> tuple[dict[str, str], tuple[str, ...]]:
    """Return `WorkloadRecord.files` and `built` of the builds so far."""
    observed = [opened_files.of_problem(trial), *loader.list_opened(digests)]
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
            hashes[name] = _hash(project / name)
            if path in built and not is_code:
                single.append(name)
    for pattern in _thin(sorted(folders), MAX_FOLDERS):
        hashes[name_file(pattern, project)] = _hash(pattern)
    return hashes, tuple(single)


def _select_own(paths: set[Path], trial: Trial, project: Path) -> Iterator[Path]:
    """Yield the files of the user's whose content the trial's id does not cover."""
    covered = set()
    for source in trial.sources.values():
        covered |= {Path(source.place), *locate_stored(source).values()}
    for file in trial.inputs:
        if path := inputs.resolve(input_files.apply_redirects(file.path), trial):
            covered.add(path.resolve())
    for path in paths:
        name = name_file(path, project)
        # Libraries keep their settings, tokens and caches in hidden folders.
        is_foreign = name.startswith(SYSTEM_FOLDERS) or (
            name[0] == "/" and "/." in name
        )
        if is_foreign or not dependencies.is_user_file(str(path), str(project)):
            continue
        real = path.resolve()
        if real.is_file() and covered.isdisjoint((real, *real.parents)):
            yield path


def _hash(path: Path) -> str:
    """Return the hash of a file, or of the files that ``*.SUFFIX`` stands for."""
    with suppress(OSError):
        if not path.name.startswith("*"):
            return input_files.content_hash(path) or "missing"
        members = sorted(x for x in path.parent.iterdir() if x.suffix == path.suffix)
        parts = [member.name for member in members]
        parts += map(input_files.content_hash, _thin(members, MAX_FOLDER_FILES))
        return hashlib.sha256(os.fsencode("\0".join(parts))).hexdigest()
    return "missing"


def _thin(paths: Sequence[Path], limit: int) -> Sequence[Path]:
    """Return at most `limit` evenly spaced paths."""
    return paths[:: math.ceil(len(paths) / limit) or 1]


if __name__ == "__main__":
    _trial = Trial.from_json(sys.stdin.read())
    loader.trust(_trial.sources)
    workload_record.write(Path(sys.argv[1]), _take_fingerprint(_trial))
