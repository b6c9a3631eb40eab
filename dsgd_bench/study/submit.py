"""Submission of a study's missing trials to a batch system, without duplicates."""

import re
import shutil
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from msgspec import structs

from dsgd_bench.batch import records, script, states, table
from dsgd_bench.batch.base import Answer, BatchSystem
from dsgd_bench.batch.groups import JOBS, Group, Order
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError, DsgdError, LaunchError, TraceError
from dsgd_bench.io import files
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import job_snapshot, lock, plan
from dsgd_bench.trace import trials


@dataclass(frozen=True)
class Missing:
    """The trials of a study that remain to be submitted.

    Attributes
    ----------
    groups : list of Group
        Trials to submit, grouped by number of ranks.
    finished, held, unsure, other : int
        Numbers of trials that are not submitted because they have finished, belong to
        a job that is pending, running or may be requeued, belong to a job in an unknown
        state, or have not failed when only failed trials were requested.
    notes : tuple of str
        For each job in an unknown state, a message that explains how to check it.
    """

    groups: list[Group]
    finished: int
    held: int
    unsure: int
    other: int
    notes: tuple[str, ...]

    @property
    def rest(self) -> str:
        """One-line summary of the trials that are not submitted; empty if none."""
        said = {
            "finished": self.finished,
            "in pending or running jobs": self.held,
            "in jobs that may be queued": self.unsure,
            "not failed": self.other,
        }
        return ", ".join(f"{count} {what}" for what, count in said.items() if count)


@contextmanager
def alone(jobs: Path) -> Iterator[None]:
    """Lock the jobs folder against concurrent submissions.

    Raises
    ------
    LaunchError
        If another submission is in progress there.
    TraceError
        If the folder cannot be written.
    """
    try:
        jobs.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise TraceError(
            f"the results folder {jobs} cannot be written ({error}): choose another "
            "with --results"
        ) from None
    with lock.held(jobs) as ours:
        if not ours:
            raise LaunchError(
                f"another dsgd-bench submit is running in {jobs}: try again when it "
                "has finished; only trials that are still missing will be submitted"
            )
        yield


def missing(
    order: Order, *, failed: bool = False, again: Collection[str] = ()
) -> Missing:
    """Find the trials to submit: those that are unfinished and not in an active job.

    Parameters
    ----------
    order : Order
        The study and the machine.
    failed : bool
        Submit only failed trials.
    again : collection of str
        Ids of trials to submit even if they have finished or have not failed.

    Raises
    ------
    ConfigError
        If the machine file names no batch system.
    LaunchError
        If the states of earlier jobs cannot be obtained from the batch system.
    """
    found = records.read(order.folder / JOBS)
    told = table.states(found)
    taken = _taken(found, told, states.alive)
    unsure = _taken(found, told, states.unsure)
    counts = dict.fromkeys(("finished", "held", "unsure", "other"), 0)
    left: list[Trial] = []
    places = trials.TrialLocator(order.folder)
    for trial in order.study.trials:
        folder = places.of(trial)
        names = {trial_id(trial), folder.name}  # the folder may have a legacy id
        if trial_id(trial) in again:
            left.append(trial)
        elif folder.ready.exists():
            counts["finished"] += 1
        elif names & taken:
            counts["unsure" if names & unsure else "held"] += 1
        elif failed and not folder.error.exists():
            counts["other"] += 1
        else:
            left.append(trial)
    costs = [plan.cost(trial) for trial in left]
    return Missing(_grouped(order, costs), **counts, notes=notes(found, told))


def _grouped(order: Order, costs: Sequence[plan.Cost]) -> list[Group]:
    """Group trials by their number of ranks, in ascending order."""
    asked = order.batch
    by_ranks: dict[int, list[plan.Cost]] = {}
    for cost in costs:
        by_ranks.setdefault(cost.trial.ranks, []).append(cost)
    groups = []
    for _, members in sorted(by_ranks.items()):
        known = [cost.seconds for cost in members if cost.seconds is not None]
        groups.append(
            Group(
                trials=tuple(cost.trial for cost in members),
                seconds=sum(known) if len(known) == len(members) else None,
                batch=asked,
                cores_per_rank=asked.cores_per_rank or order.machine.threads_per_rank,
            )
        )
    return groups


def _taken(
    found: dict[Path, records.Record],
    told: dict[Path, str],
    so: Callable[[str], bool],
) -> set[str]:
    """Return the trial ids of all jobs whose state satisfies the predicate `so`."""
    return {
        trial
        for folder, record in found.items()
        if so(told[folder])
        for trial in record.trials
    }


def notes(found: dict[Path, records.Record], told: dict[Path, str]) -> tuple[str, ...]:
    """Return a message for each job whose state is unknown."""
    return tuple(
        table.SYSTEMS[record.system].unknown(folder, record, told[folder])
        for folder, record in found.items()
        if states.unsure(told[folder])
    )


def send(order: Order, groups: Sequence[Group]) -> Iterator[records.Record]:
    """Submit one job or job array per group; yield the record of each accepted one.

    Raises
    ------
    LaunchError
        If the batch system rejects a job or its response is inconclusive. The message
        quotes the batch system. Earlier groups remain submitted.
    ConfigError
        If a script cannot be rendered, or an environment variable conflicts with it.
    TraceError
        If the results folder cannot be written.
    """
    system = table.SYSTEMS[order.batch.system]
    jobs = order.folder / JOBS
    for group in groups:
        number = max(_numbers(jobs), default=0) + 1
        folder = jobs / f"{number:04}-{group.ranks}-ranks"
        text = system.render(order, group, folder)
        record = _record(order, group, system.cluster)
        _keep(folder, order, group, text, record)
        answer = _submitted(system, folder, record)
        cluster = answer.cluster or record.cluster
        record = structs.replace(record, job=answer.job, cluster=cluster)
        try:
            record.write(folder)
        except OSError as error:
            raise TraceError(
                f"the job {record.job} was submitted, but its id cannot be written to "
                f"{folder} ({error}): free some space; the job is looked up by name "
                "and will not be submitted twice"
            ) from None
        yield record


def _record(order: Order, group: Group, cluster: str) -> records.Record:
    """Return the job record that is stored before submission, without a job id."""
    return records.Record(
        job="",
        submitted=datetime.now().astimezone().isoformat(timespec="seconds"),
        ranks=group.ranks,
        nodes=group.nodes,
        jobs=group.jobs,
        time=group.batch.time,
        restarts=group.batch.restarts,
        trials=tuple(trial_id(trial) for trial in group.trials),
        name=script.unique_name(order, group),
        cluster=cluster,
        system=group.batch.system,
    )


def _keep(
    folder: Path, order: Order, group: Group, text: str, record: records.Record
) -> None:
    """Create and fill the folder of a job, and remove it again on failure.

    Raises
    ------
    TraceError
        If it cannot be written.
    ConfigError
        If an input file has changed since the study was read.
    """
    made = False
    try:
        folder.mkdir(parents=True)
        made = True
        _fill(folder, order, group, text)
        job_snapshot.write(folder, group.trials)
        record.write(folder)
    except ConfigError:
        _take_back(folder)
        raise
    except OSError as error:
        if made:
            _take_back(folder)
        raise TraceError(
            f"{folder} cannot be written ({error}): choose another folder with "
            "--results, or free some space"
        ) from None


def _numbers(jobs: Path) -> Iterator[int]:
    """Yield the sequence numbers of existing job folders, ignoring other names."""
    for path in jobs.iterdir():
        if match := re.match(r"([0-9]{1,9})-", path.name, re.ASCII):
            yield int(match[1])


def _fill(folder: Path, order: Order, group: Group, text: str) -> None:
    """Write the script and copy the job's files, so that later edits have no effect."""
    study, machine = folder / script.study_place(order), folder / script.MACHINE
    for place in (study.parent, machine):
        place.mkdir(exist_ok=True)
    copied = (order.machine_file, *group.batch.templates)
    places = {machine / path.name: path for path in copied}
    for place, path in (places | {study: order.study.path}).items():
        files.write_bytes(place, files.read_bytes(path))
    for name, code in _own_code(order.study):
        (study.parent / name).parent.mkdir(parents=True, exist_ok=True)
        files.write_text(study.parent / name, code)
    lines = (
        f"{trial_id(trial)} {naming.description(trial)}\n" for trial in group.trials
    )
    files.write_text(folder / script.TRIALS, "".join(lines))
    files.write_text(folder / script.SCRIPT, text)
    (folder / script.SCRIPT).chmod(0o755)


def _own_code(study: Study) -> Iterator[tuple[Path, str]]:
    """Yield the relative path and source code of each plug-in file.

    A study may name a plug-in relative to the study file or to the working directory,
    so both paths are yielded. Files outside both are named by absolute path.
    """
    for place, code in {
        Path(source.place): source.text
        for trial in study.trials
        for source in trial.sources.values()
    }.items():
        for folder in (study.path.resolve().parent, Path.cwd()):
            if place.is_relative_to(folder):
                yield place.relative_to(folder), code


def _submitted(system: BatchSystem, folder: Path, record: records.Record) -> Answer:
    """Submit the script in a job's folder; return the job's id and cluster.

    Raises
    ------
    LaunchError
        If the batch system rejects the job, in which case the folder is removed, or if
        its response is inconclusive, in which case the folder and record are kept.
    """
    try:
        answer = system.submit(folder, record)
    except DsgdError:
        _take_back(folder)
        raise
    if answer.job:
        return answer
    if answer.refused:
        _take_back(folder)
        raise LaunchError(
            f"{system.name} rejected the job {folder.name}: {answer.refused}, then "
            "submit again; jobs that were already accepted are not submitted twice"
        )
    raise LaunchError(
        f"it is unclear whether {system.name} has accepted the job {folder.name}, so "
        f"it may be queued, and its {len(record.trials)} trials will not be "
        f"resubmitted: {answer.unclear}; {system.how_to_find(folder, record)}"
    )


def _take_back(folder: Path) -> None:
    """Remove the newly created folder of a job that was not submitted."""
    with suppress(OSError):
        (folder / records.RECORD).unlink()  # first, because it reserves the trials
    shutil.rmtree(folder, ignore_errors=True)
