"""Slurm's reasons for pending and failed jobs, and what to do about them."""

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from dsgd_bench.batch.records import JobRecord
from dsgd_bench.batch.script import SCRIPT_FILE
from dsgd_bench.batch.slurm import options
from dsgd_bench.batch.slurm.commands import one_line, run_command
from dsgd_bench.batch.slurm.sbatch_output import BY_SIZE
from dsgd_bench.batch.states import PENDING
from dsgd_bench.errors import LaunchError
from dsgd_bench.io import files

HELD = r"JobHeld\w+|JobHoldMaxRequeue|.*requeued.(in.)?held.*"

SHARED_LIMIT = r"\w*(Grp(?!Jobs|Submit)\w+|Max(?!Jobs|Submit)\w+Per(User|Account)\w*)"
"""A limit on several jobs together, which one job may or may not exceed by itself."""

SMALLER = "choose a slurm.qos that allows the job, or give fewer --nodes"

REMEDIES = {
    r"MaxMemPerLimit|\w+MaxMem\w*Per(Job|Node)": "request less memory in slurm.options",
    r"PartitionTimeLimit|\w+MaxWallDurationPerJobLimit": "lower slurm.time",
    r"PartitionNodeLimit": f"unless its nodes are only down, {BY_SIZE}",
    # Until the scheduler's next pass, PartitionConfig also stands for the time limit.
    r"BadConstraints|PartitionConfig": (
        "request no more time, nodes, cores, memory and GPUs than the partition allows"
    ),
    r"InvalidAccount|AccountNotAllowed": "check slurm.account",
    r"InvalidQOS|QOSNotAllowed": "check slurm.qos",
    r"QOSMinGRES": "check slurm.gpus_per_node",
    r"OutOfMemory": "request more memory in slurm.options",
    r"\w+Max\w+MinutesPerJob\w*": "lower slurm.time, or give fewer --nodes",
    r"\w+Max\w+Per(Job|Node)\w*": SMALLER,
    r"QOSMin\w+": f"the job is below a minimum size: check slurm.qos, or {BY_SIZE}",
    SHARED_LIMIT: f"unless other jobs use up this limit for now, {SMALLER}",
    r"DependencyNeverSatisfied": "repair the failure of the job that it needs",
}
"""Pattern of a reason that waiting does not remove -> remedy."""

_REASON = re.compile(r"\bJobState=\S+ Reason=(.*?)(?= \w+=|$)", re.MULTILINE)


def explain(record: JobRecord, state: str) -> str:
    """Return Slurm's reason for the state of a job; empty if it gives none."""
    reasons = _query_reasons(record)
    if state == "cancelled":  # Slurm keeps the reason for which the job was waiting
        reasons = list(filter(_find_remedy, reasons))
    if not reasons:
        return ""
    text = f"Slurm's reason is {one_line(', '.join(reasons))}"
    for reason in reasons:
        if state == PENDING and re.fullmatch(HELD, reason):
            job = record.job
            return f"{text}; run `scontrol release {job}`, or `scancel {job}`"
        if remedy := _find_remedy(reason):
            cancel = f"run `scancel {record.job}` and " if state == PENDING else ""
            return f"{text}; {remedy}, then {cancel}submit again"
    return text


def find_blocked(active: Mapping[Path, JobRecord], ignored: str = "") -> set[str]:
    """Return the ids of the jobs that waiting may never start, or that wait for one.

    The reasons that match the pattern `ignored` do not count.
    """
    blocked: set[str] = set()
    for folder, record in sorted(active.items()):
        reasons = [x for x in _query_reasons(record) if not re.fullmatch(ignored, x)]
        dependency = ""
        if "Dependency" in reasons:
            with suppress(OSError):
                text = files.read_text(folder / SCRIPT_FILE)
                dependency = options.split_dependency(text)[1]
        awaited = set(re.findall("[0-9]+", dependency))
        is_held = any(re.fullmatch(HELD, reason) for reason in reasons)
        if is_held or awaited & blocked or any(map(_find_remedy, reasons)):
            blocked.add(record.job)
    return blocked


def _query_reasons(record: JobRecord) -> list[str]:
    """Return the distinct reasons of a job, or of the elements of a job array."""
    with suppress(LaunchError):
        command = ["scontrol", "--oneliner", "show", "job", record.job]
        if reasons := _REASON.findall(run_command(command, record.cluster).stdout):
            return sorted(set(reasons) - {"None", ""})

        # Accounting keeps the last reason for waiting, even if the job ran afterwards.
        command = ["sacct", "--noheader", "--allocations", "--parsable2"]
        command += [f"--jobs={record.job}", "--format=Reason"]
        reasons = run_command(command, record.cluster).stdout.split()
        return sorted(set(filter(_find_remedy, reasons)))
    return []


def _find_remedy(reason: str) -> str:
    for pattern, remedy in REMEDIES.items():
        if re.fullmatch(pattern, reason):
            return remedy
    return ""
