"""Send what is missing of a study to a batch system, and nothing twice."""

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
    """What is left of a study.

    Attributes
    ----------
    groups : list of Group
        What no job is going to run, by size.
    finished, held, unsure, other : int
        Trials that are done, that a job is going to run which waits, runs or may come
        back, that are in a job of which that is not known, and that are left out
        because only failed ones were asked for.
    notes : tuple of str
        What is not known of jobs, and how to find out.
    """

    groups: list[Group]
    finished: int
    held: int
    unsure: int
    other: int
    notes: tuple[str, ...]

    @property
    def rest(self) -> str:
        """What is not sent, and why, in one line; empty if all is sent."""
        said = {
            "finished": self.finished,
            "in the hands of jobs that wait or run": self.held,
            "in jobs that may be queued": self.unsure,
            "not failed": self.other,
        }
        return ", ".join(f"{count} {what}" for what, count in said.items() if count)


@contextmanager
def alone(jobs: Path) -> Iterator[None]:
    """Be the only submission to a results folder.

    Raises
    ------
    LaunchError
        If another one is at work there.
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
                f"another dsgd-bench submit is at work in {jobs}: look again when it "
                "has ended; only what is then missing will be sent"
            )
        yield


def missing(
    order: Order, *, failed: bool = False, again: Collection[str] = ()
) -> Missing:
    """Find what is to be sent: what is not finished and in no living job's hands.

    Parameters
    ----------
    order : Order
        The study and the machine.
    failed : bool
        Send only what failed.
    again : collection of str
        Ids of trials to send even if they are finished or have not failed.

    Raises
    ------
    ConfigError
        If the machine file names no batch system.
    LaunchError
        If jobs were submitted earlier and their batch system does not say what became
        of them.
    """
    found = records.read(order.folder / JOBS)
    told = table.states(found)
    taken = _taken(found, told, states.alive)
    unsure = _taken(found, told, states.unsure)
    counts = dict.fromkeys(("finished", "held", "unsure", "other"), 0)
    left: list[Trial] = []
    places = trials.Places(order.folder)
    for trial in order.study.trials:
        folder = places.of(trial)
        names = {trial_id(trial), folder.name}  # the latter of an earlier version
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
    """Put trials together by their number of ranks, the smallest first."""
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
    """Return the trials of all jobs whose state is so."""
    return {
        trial
        for folder, record in found.items()
        if so(told[folder])
        for trial in record.trials
    }


def notes(found: dict[Path, records.Record], told: dict[Path, str]) -> tuple[str, ...]:
    """Return a sentence for each job of which it is not known what became of it."""
    return tuple(
        table.SYSTEMS[record.system].unknown(folder, record, told[folder])
        for folder, record in found.items()
        if states.unsure(told[folder])
    )


def send(order: Order, groups: Sequence[Group]) -> Iterator[records.Record]:
    """Submit one job, or one array, for each group; yield what was accepted.

    Raises
    ------
    LaunchError
        In the batch system's words, if it refuses, or if it is not known whether it
        did; groups before that one are sent.
    ConfigError
        If a script cannot be made, or a variable of the environment is in the way.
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
                f"the job {record.job} was sent, but that cannot be written into "
                f"{folder} ({error}): free some space; it is found by its name, and "
                "not sent twice"
            ) from None
        yield record


def _record(order: Order, group: Group, cluster: str) -> records.Record:
    """Return what is kept of a job before its batch system is asked."""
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
    """Make the folder of a job, whole or not at all.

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
    """Yield the numbers of the folders there are; some may have other names."""
    for path in jobs.iterdir():
        if match := re.match(r"([0-9]{1,9})-", path.name, re.ASCII):
            yield int(match[1])


def _fill(folder: Path, order: Order, group: Group, text: str) -> None:
    """Keep what the job reads as it is now, so that later edits do not change it."""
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
    """Yield the files of the user's own code, by the names that the study may use.

    It names them from where it lies, or from the working folder; others by whole paths.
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
    """Submit the script in a job's folder; return the job's number and cluster.

    Raises
    ------
    LaunchError
        If the system refuses: then nothing is left of the folder. If it is not known
        whether it did, the folder and its record stay.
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
            f"{system.name} refuses the job {folder.name}: {answer.refused}, then "
            "submit again: what was accepted before is not sent twice"
        )
    raise LaunchError(
        f"it is unclear whether {system.name} has accepted the job {folder.name}, so "
        f"it may be queued, and its {len(record.trials)} trials are not sent again: "
        f"{answer.unclear}; {system.how_to_find(folder, record)}"
    )


def _take_back(folder: Path) -> None:
    """Remove the folder of a job that was not sent; all of it was made just now."""
    with suppress(OSError):
        (folder / records.RECORD).unlink()  # first: it holds the trials
    shutil.rmtree(folder, ignore_errors=True)
