"""Description of the user's problem as it is built today, for comparison with records.

A command describes each problem once, from the build that planning needs anyway.
"""

import os
import re
import subprocess
import sys
from collections.abc import Hashable, Mapping
from pathlib import Path

import msgspec
import numpy as np
from msgspec import structs

from dsgd_bench.arrays import to_host
from dsgd_bench.config.identity import with_first_paths
from dsgd_bench.config.rate_scaling import DECAY_FACTOR
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import formats
from dsgd_bench.io.escape import printable
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.plugins import held_data, loader, opened_files
from dsgd_bench.problems import fingerprint
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.plugin import PluginProblem
from dsgd_bench.spec.samples import SampleFingerprint
from dsgd_bench.spec.trial import OptimizerSpec, ScheduleSpec, Trial
from dsgd_bench.study import problem_cache
from dsgd_bench.study.reuse import workload_files
from dsgd_bench.trace import trials, workload_record
from dsgd_bench.trace.workload_record import WorkloadRecord, find_project

LOSS_TOLERANCE = 1e-3
"""Largest relative difference between equal losses, which other processors round."""

STEP_TOLERANCE = 1e-2
"""The same for the steps of an optimizer, which may compute in 16 bits."""

PROBE_RATE = 0.01
"""The learning rate of these steps."""

MAX_STUDY_SEED = 2**62
"""Larger seeds are those of searches."""

_records: dict[Hashable, dict[int, WorkloadRecord]] = {}
"""This command's descriptions of each problem, by seed."""

_optimizers: dict[Hashable, WorkloadRecord] = {}
_volatile: dict[Hashable, list[str]] = {}


def forget() -> None:
    """Let the next command build the problems again, whose files may be edited."""
    _records.clear()
    _optimizers.clear()
    _volatile.clear()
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
    """Return the record of a trial's problem and optimizer, by default for any seed.

    It is empty unless the user's code builds one of them.

    Raises
    ------
    ConfigError
        If the problem cannot be built.
    """
    record = _describe_problem(trial, seed)
    return _add_optimizer(structs.replace(trial, seed=record.seed), record)


def _describe_problem(trial: Trial, seed: int | None) -> WorkloadRecord:
    digests = workload_record.list_problem_sources(trial)
    if not digests:
        return WorkloadRecord()
    known = _records.setdefault((identify(trial), find_project(trial)), {})
    if seed is None:
        first = 0 if trial.seed > MAX_STUDY_SEED else trial.seed - trial.repeat
        seed = next(iter(known), first)
    if seed not in known:
        record = _take_fingerprint(structs.replace(trial, seed=seed))
        observed = [opened_files.of_problem(trial), *loader.list_opened(digests)]
        hashes, built = workload_files.hash_opened(trial, observed)
        packages = loader.list_imported_versions(digests)
        known[seed] = structs.replace(
            record, has_files=True, files=hashes, built=built, packages=packages
        )
    return known[seed]


def _identify_optimizer(trial: Trial) -> bytes:
    """Return a plug-in optimizer or scheduler without what a search varies; or b""."""
    spec = trial.optimizer
    has_scheduler = loader.is_pinned(spec.schedule.kind)
    if not (loader.is_pinned(spec.kind) or has_scheduler):
        return b""
    options = {key: x for key, x in spec.options.items() if key != DECAY_FACTOR}
    probed = OptimizerSpec(kind=spec.kind, lr=PROBE_RATE, options=options)
    if has_scheduler:
        schedule = ScheduleSpec(kind=spec.schedule.kind, options=spec.schedule.options)
        probed = structs.replace(probed, schedule=schedule)
    return msgspec.json.encode(probed)


def _add_optimizer(trial: Trial, record: WorkloadRecord) -> WorkloadRecord:
    """Return a record with the files, settings and steps of the trial's optimizer."""
    if not (text := _identify_optimizer(trial)):
        return record
    key = identify(trial), find_project(trial), trial.seed, text
    if key not in _optimizers:
        from dsgd_bench.trial.pytorch.optimizer_probe import probe_optimizer

        spec = msgspec.json.decode(text, type=OptimizerSpec)
        problem, opened = problem_cache.build_problem(trial), opened_files.OpenedFiles()
        with opened_files.observe(opened), opened_files.building():
            settings, steps = probe_optimizer(spec, problem)
        digests = [digest for digest in trial.sources if digest.encode() in text]
        observed = [opened, *loader.list_opened(digests)]
        hashes, _ = workload_files.hash_opened(trial, observed)
        _optimizers[key] = WorkloadRecord(
            files=hashes, optimizer=settings, optimizer_steps=steps
        )
    probed = _optimizers[key]
    return structs.replace(
        record,
        files=probed.files | record.files,
        optimizer=probed.optimizer,
        optimizer_steps=probed.optimizer_steps,
    )


def with_optimizer_of(trial: Trial, stored: Trial) -> Trial:
    """Return a trial with the optimizer of a stored one, as far as it has that code."""
    digests = re.findall(rb"@([0-9a-f]{8})\b", _identify_optimizer(stored))
    is_known = all(digest.decode() in trial.sources for digest in digests)
    optimizer = stored.optimizer if is_known else OptimizerSpec(lr=PROBE_RATE)
    return structs.replace(trial, optimizer=optimizer)


def complete(trial: Trial, folder: TrialFolder) -> None:
    """Give a run that still counts today's record, if it has none or an older one."""
    path = folder.path / workload_record.RECORD_FILE
    stored = workload_record.read(path)
    is_older = stored and stored.dsgd_format < formats.WORKLOAD_RECORD.version
    if (is_older or not path.exists()) and (own := trials.read_trial(folder)):
        record = describe(
            with_optimizer_of(trial, own), stored.seed if stored else None
        )
        hashes = (stored.files if stored else {}) | record.files
        workload_record.write(path, structs.replace(record, files=hashes))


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
        if workload_files.hash_file(project / name) != record.files[name]:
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
        if not (
            is_written
            or sha256 in current
            or workload_files.has_hash(project / name, sha256)
        ):
            return f"{printable(name)} has changed"
    for name in today.built if stored.has_files else ():
        if today.files[name] not in earlier and name not in stored.files:
            return f"the workload now reads {printable(name)}"
    part = _compare_fingerprints(stored, today)
    clauses = _list_differences(stored, today)
    if part or clauses:
        volatile = _list_volatile(structs.replace(trial, seed=today.seed), today)
        clauses = [clause for clause in clauses if clause not in volatile]
    if part:
        clauses.append(f"the workload differs in its {part}")
    if not clauses:
        return ""
    edited = _list_changed(stored.named_files, today.named_files)
    return printable(f"{edited[0]} has changed" if edited else clauses[0])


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
        held = getattr(problem, "held_data", held_data.HeldData())
        if isinstance(problem, PluginProblem):
            before = held_data.summarize(problem.attributes()).parts
            with problem.preserve_state():
                first = fingerprint.fingerprint(problem, trial.problem.batch)["data"]
            held = held_data.summarize(problem.attributes())
            # Whatever a gradient changes is not data.
            parts = {k: x for k, x in held.parts.items() if before.get(k) == x}
            held = held._replace(parts=parts)
    observed = opened_files.of_problem(trial)
    initial = fingerprint.summarize_array(to_host(problem.initial()))
    summaries |= {_name_first_samples(trial): first, "initial model": [initial]}
    return WorkloadRecord(
        trial.seed,
        summaries=summaries,
        losses=losses,
        data=dict(held.parts),
        native_files=workload_files.sign_held(held.files, trial, observed),
        named_files=workload_files.sign_files(workload_files.list_named(trial), trial),
    )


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


def _list_differences(first: WorkloadRecord, second: WorkloadRecord) -> list[str]:
    """Return a clause for each difference in the data and in the optimizer."""
    clauses = []
    for name in _list_changed(first.native_files, second.native_files):
        clauses.append(f"{name} has changed")
    for name, summary in first.data.items():
        if not summary.matches(second.data.get(name, summary)):
            clauses.append(f"the workload differs in its data {name}")
    for key in _list_changed(first.optimizer, second.optimizer):
        clauses.append(f"the optimizer's {key} has changed")
    before, now = first.optimizer_steps, second.optimizer_steps
    if before and now and not np.allclose(before, now, 0, STEP_TOLERANCE * before[0]):
        clauses.append("the optimizer takes other steps")
    return clauses


def _list_changed(first: Mapping[str, str], second: Mapping[str, str]) -> list[str]:
    return [name for name, value in first.items() if second.get(name, value) != value]


def _list_volatile(trial: Trial, today: WorkloadRecord) -> list[str]:
    """Return the `_list_differences` from a second build, such as scratch arrays.

    Where possible, it runs in a new interpreter, as a rank does. That also exposes
    random numbers that are drawn on import, and the order of a set.
    """
    key = identify(trial), _identify_optimizer(trial)
    # One seed shows what differs between builds.
    if key not in _volatile:
        problem_cache.release()
        if environment.is_rank():  # forking is unsafe
            second = _add_optimizer(trial, _take_fingerprint(trial))
        else:
            with environment.scratch_folder() as folder:
                subprocess.run(
                    [sys.executable, "-P", "-m", __name__, str(folder / "record")],
                    input=trial.to_json().encode(),
                    env=os.environ
                    | {"PYTHONPATH": os.pathsep.join(map(str, sys.path))},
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
        absent = dict.fromkeys(today.data, held_data.DataSummary(-1))
        second = structs.replace(second, data=absent | second.data)
        _volatile[key] = _list_differences(today, second)
    return _volatile[key]


if __name__ == "__main__":
    _trial = Trial.from_json(sys.stdin.read())
    loader.trust(_trial.sources)
    _record = _add_optimizer(_trial, _take_fingerprint(_trial))
    workload_record.write(Path(sys.argv[1]), _record)
