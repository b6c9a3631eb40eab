"""Queries of Slurm job states, using squeue, then sacct, then scontrol.

No single command is sufficient: squeue forgets ended jobs after a few minutes, sacct
needs accounting, which many small clusters lack, and scontrol shows one job at a time.
A job that none of them knows is ``gone``. A job whose id Slurm never reported is looked
up by name.
"""

import os
import re
import shutil
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from dsgd_bench.batch.records import Record
from dsgd_bench.batch.slurm.calls import ask, one_line
from dsgd_bench.batch.slurm.states import together
from dsgd_bench.batch.states import GONE, UNSURE
from dsgd_bench.errors import LaunchError

SETTLING = timedelta(hours=1)
"""Time after submission during which an unlisted job may still appear in the queue.

An overloaded controller keeps processing requests whose clients have timed out.
"""


HEADING = re.compile(r"^CLUSTER: .*$", re.M)
"""Header line that squeue prints if a cluster is selected by name."""


class Line(NamedTuple):
    """One line of Slurm output, which describes a job or an element of a job array."""

    job: str
    state: str
    name: str


def of_records(found: Mapping[Path, Record]) -> dict[Path, str]:
    """Return each job's state from `states.together`, or `UNSURE` if unconfirmed.

    Parameters
    ----------
    found : mapping of Path to Record
        Job records by folder, as returned by `records.read`.

    Raises
    ------
    LaunchError
        If Slurm is unavailable or does not respond.
    """
    result: dict[Path, str] = {}
    for cluster in sorted({record.cluster for record in found.values()}):
        here = {p: record for p, record in found.items() if record.cluster == cluster}
        told = states((record.job for record in here.values() if record.job), cluster)
        untold = [record for record in here.values() if not record.job]
        by_name = find(untold, cluster)
        for folder, record in here.items():
            _, state = by_name.get(record.name, ("", ""))
            result[folder] = told[record.job] if record.job else state or _lost(record)
    return result


def states(jobs: Iterable[str], cluster: str = "") -> dict[str, str]:
    """Return the state of each job: running, pending, gone, or how it ended.

    A job array is running if any element is running, and otherwise pending if any
    element is pending. Final states are Slurm's state names in lower case.

    Raises
    ------
    LaunchError
        If Slurm is unavailable or does not respond.
    """
    wanted = list(dict.fromkeys(jobs))
    if not wanted:
        return {}
    found: dict[str, list[str]] = {}
    for line in _squeue(cluster):
        found.setdefault(line.job, []).append(line.state)
    listed = {job: together(found[job], listed=True) for job in wanted if job in found}
    missing = [job for job in wanted if job not in listed]
    known = _sacct(missing, cluster) if missing else {}
    for job in missing:
        ended = known.get(job)
        listed[job] = (
            together(ended, listed=False) if ended else _scontrol(job, cluster)
        )
    return listed


def find(sent: Sequence[Record], cluster: str = "") -> dict[str, tuple[str, str]]:
    """Look up jobs by name; return name -> (id, state) for the jobs that exist.

    Raises
    ------
    LaunchError
        If Slurm is unavailable or does not respond.
    """
    names = {record.name for record in sent if record.name}
    if not names:
        return {}
    found: dict[str, tuple[str, str]] = {}
    lines = [line for line in _squeue(cluster) if line.name in names]
    for name in {line.name for line in lines}:
        words = [line.state for line in lines if line.name == name]
        job = max(line.job for line in lines if line.name == name)
        found[name] = (job, together(words, listed=True))
    if left := names - set(found):
        ended = _numbers(left, min(record.submitted for record in sent), cluster)
        known = _sacct(list(ended.values()), cluster) if ended else {}
        for name, job in ended.items():
            found[name] = (job, together(known.get(job, []), listed=False))
    return found


def _lost(record: Record) -> str:
    """Return the state of a submitted job that Slurm has no record of."""
    try:
        age = datetime.now().astimezone() - datetime.fromisoformat(record.submitted)
    except (ValueError, TypeError, OverflowError):
        return UNSURE
    return UNSURE if age < SETTLING else GONE


def _squeue(cluster: str) -> list[Line]:
    """Return all of the user's jobs; array elements carry the id of their array."""
    said = ask(
        ["squeue", "--noheader", "--all", "--array", "--states=all"]
        + [f"--user={os.getuid()}", "--format=%F|%T|%j"],
        cluster,
    )
    if said.returncode:
        raise LaunchError(
            f"squeue failed: {one_line(said.stderr) or 'no reason given'}; fix that, "
            "then try again: nothing was changed"
        )
    lines = _lines(said.stdout)
    if not lines and (words := one_line(HEADING.sub("", said.stdout))):
        raise LaunchError(
            f"the output of squeue is not in the requested format ({words}), so the "
            "jobs cannot be listed: nothing was changed"
        )
    return lines


def _lines(text: str) -> list[Line]:
    """Parse lines of the form ``id|state|name``, ignoring others such as banners."""
    found = []
    for line in text.splitlines():
        element, _, rest = line.strip().partition("|")
        state, _, name = rest.partition("|")
        if re.match(r"[0-9]+", element) and state:
            found.append(Line(re.split(r"[_+.;]", element)[0], state, name))
    return found


def _sacct(wanted: Sequence[str], cluster: str) -> dict[str, list[str]]:
    """Return the element states of each job from sacct; empty without accounting."""
    if shutil.which("sacct") is None:
        return {}
    said = ask(
        ["sacct", "--noheader", "--allocations", "--parsable2", "--duplicates"]
        + [f"--jobs={','.join(wanted)}", "--format=JobID,State"],
        cluster,
    )
    found: dict[str, dict[str, str]] = {}
    for line in said.stdout.splitlines() if not said.returncode else ():
        element, _, state = line.strip().partition("|")
        job = re.split(r"[_+.]", element)[0]
        if job in wanted and state:  # for a requeued job, the last line is current
            found.setdefault(job, {})[element] = state
    return {job: list(elements.values()) for job, elements in found.items()}


def _numbers(names: set[str], since: str, cluster: str) -> dict[str, str]:
    """Return job name -> job id from sacct; empty without accounting."""
    if shutil.which("sacct") is None:
        return {}
    day = re.match(r"[0-9]{4}-[0-9]{2}-[0-9]{2}", since)
    said = ask(
        ["sacct", "--noheader", "--allocations", "--parsable2", "--duplicates"]
        + [f"--name={','.join(sorted(names))}", f"--user={os.getuid()}"]
        + [f"--starttime={day[0] if day else 'now-7days'}"]
        + ["--format=JobID,State,JobName"],
        cluster,
    )
    lines = _lines(said.stdout) if not said.returncode else []
    return {line.name: line.job for line in lines if line.name in names}


def _scontrol(job: str, cluster: str) -> str:
    """Return a job's state according to scontrol."""
    said = ask(["scontrol", "--oneliner", "show", "job", job], cluster)
    found = re.findall(r"\bJobState=(\S+)", said.stdout) if not said.returncode else []
    return together(found, listed=True)
