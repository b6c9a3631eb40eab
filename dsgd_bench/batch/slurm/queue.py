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

from dsgd_bench.batch.records import JobRecord
from dsgd_bench.batch.slurm.commands import one_line, run_command
from dsgd_bench.batch.slurm.states import combine_states
from dsgd_bench.batch.states import GONE, UNCONFIRMED
from dsgd_bench.errors import LaunchError

CONFIRMATION_PERIOD = timedelta(hours=1)
"""Time after submission during which an unlisted job may still appear in the queue.

An overloaded controller keeps processing requests whose clients have timed out.
"""


CLUSTER_HEADER = re.compile(r"^CLUSTER: .*$", re.M)
"""Header line that squeue prints if a cluster is selected by name."""


class SlurmJobLine(NamedTuple):
    """One line of Slurm output, which describes a job or an element of a job array."""

    job: str
    state: str
    name: str


def query_records(job_records: Mapping[Path, JobRecord]) -> dict[Path, str]:
    """Return each job's state from `combine_states`, or `UNCONFIRMED`.

    Raises
    ------
    LaunchError
        If Slurm is unavailable or does not respond.
    """
    result: dict[Path, str] = {}
    for cluster in sorted({record.cluster for record in job_records.values()}):
        cluster_records = {
            p: record for p, record in job_records.items() if record.cluster == cluster
        }
        by_id = query_job_states(
            (record.job for record in cluster_records.values() if record.job), cluster
        )
        unconfirmed = [record for record in cluster_records.values() if not record.job]
        by_name = find_by_name(unconfirmed, cluster)
        for folder, record in cluster_records.items():
            _, state = by_name.get(record.name, ("", ""))
            result[folder] = (
                by_id[record.job]
                if record.job
                else state or _unlisted_job_state(record)
            )
    return result


def query_job_states(jobs: Iterable[str], cluster: str = "") -> dict[str, str]:
    """Return the state of each job: running, pending, gone, or how it ended.

    A job array is running if any element is running, and otherwise pending if any
    element is pending. Final states are Slurm's state names in lower case.

    Raises
    ------
    LaunchError
        If Slurm is unavailable or does not respond.
    """
    job_ids = list(dict.fromkeys(jobs))
    if not job_ids:
        return {}
    queued: dict[str, list[str]] = {}
    for line in _squeue(cluster):
        queued.setdefault(line.job, []).append(line.state)
    result = {
        job: combine_states(queued[job], listed=True)
        for job in job_ids
        if job in queued
    }
    missing = [job for job in job_ids if job not in result]
    sacct_states = _sacct(missing, cluster) if missing else {}
    for job in missing:
        if ended := sacct_states.get(job):
            result[job] = combine_states(ended, listed=False)
        else:
            process = run_command(
                ["scontrol", "--oneliner", "show", "job", job], cluster
            )
            output = "" if process.returncode else process.stdout
            reported = re.findall(r"\bJobState=(\S+)", output)
            result[job] = combine_states(reported, listed=True)
    return result


def find_by_name(
    job_records: Sequence[JobRecord], cluster: str = ""
) -> dict[str, tuple[str, str]]:
    """Look up jobs by name; return name -> (id, state) for the jobs that exist.

    Raises
    ------
    LaunchError
        If Slurm is unavailable or does not respond.
    """
    names = {record.name for record in job_records if record.name}
    if not names:
        return {}
    jobs: dict[str, tuple[str, str]] = {}
    lines = [line for line in _squeue(cluster) if line.name in names]
    for name in {line.name for line in lines}:
        reported = [line.state for line in lines if line.name == name]
        job = max(line.job for line in lines if line.name == name)
        jobs[name] = (job, combine_states(reported, listed=True))
    if unlisted := names - set(jobs):
        ended = _sacct_job_ids(
            unlisted, min(record.submitted for record in job_records), cluster
        )
        sacct_states = _sacct(list(ended.values()), cluster) if ended else {}
        for name, job in ended.items():
            jobs[name] = (job, combine_states(sacct_states.get(job, []), listed=False))
    return jobs


def _unlisted_job_state(record: JobRecord) -> str:
    """Return the state of a submitted job that Slurm has no record of."""
    try:
        age = datetime.now().astimezone() - datetime.fromisoformat(record.submitted)
    except (ValueError, TypeError, OverflowError):
        return UNCONFIRMED
    return UNCONFIRMED if age < CONFIRMATION_PERIOD else GONE


def _squeue(cluster: str) -> list[SlurmJobLine]:
    """Return all of the user's jobs; array elements carry the id of their array."""
    process = run_command(
        ["squeue", "--noheader", "--all", "--array", "--states=all"]
        + [f"--user={os.getuid()}", "--format=%F|%T|%j"],
        cluster,
    )
    if process.returncode:
        raise LaunchError(
            f"squeue failed: {one_line(process.stderr) or 'no reason given'}; fix "
            "that, then try again: nothing was changed"
        )
    lines = _parse_job_lines(process.stdout)
    if not lines and (output := one_line(CLUSTER_HEADER.sub("", process.stdout))):
        raise LaunchError(
            f"the output of squeue is not in the requested format ({output}), so the "
            "jobs cannot be listed: nothing was changed"
        )
    return lines


def _parse_job_lines(text: str) -> list[SlurmJobLine]:
    """Parse lines of the form ``id|state|name``, ignoring others such as banners."""
    jobs = []
    for line in text.splitlines():
        element, _, rest = line.strip().partition("|")
        state, _, name = rest.partition("|")
        if re.match(r"[0-9]+", element) and state:
            jobs.append(SlurmJobLine(re.split(r"[_+.;]", element)[0], state, name))
    return jobs


def _sacct(job_ids: Sequence[str], cluster: str) -> dict[str, list[str]]:
    """Return the element states of each job from sacct; empty without accounting."""
    if shutil.which("sacct") is None:
        return {}
    process = run_command(
        ["sacct", "--noheader", "--allocations", "--parsable2", "--duplicates"]
        + [f"--jobs={','.join(job_ids)}", "--format=JobID,State"],
        cluster,
    )
    by_job: dict[str, dict[str, str]] = {}
    for line in process.stdout.splitlines() if not process.returncode else ():
        element, _, state = line.strip().partition("|")
        job = re.split(r"[_+.]", element)[0]
        if job in job_ids and state:  # for a requeued job, the last line is current
            by_job.setdefault(job, {})[element] = state
    return {job: list(elements.values()) for job, elements in by_job.items()}


def _sacct_job_ids(names: set[str], since: str, cluster: str) -> dict[str, str]:
    """Return job name -> job id from sacct; empty without accounting."""
    if shutil.which("sacct") is None:
        return {}
    day = re.match(r"[0-9]{4}-[0-9]{2}-[0-9]{2}", since)
    process = run_command(
        ["sacct", "--noheader", "--allocations", "--parsable2", "--duplicates"]
        + [f"--name={','.join(sorted(names))}", f"--user={os.getuid()}"]
        + [f"--starttime={day[0] if day else 'now-7days'}"]
        + ["--format=JobID,State,JobName"],
        cluster,
    )
    lines = _parse_job_lines(process.stdout) if not process.returncode else []
    return {line.name: line.job for line in lines if line.name in names}
