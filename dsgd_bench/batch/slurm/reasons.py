"""Slurm's reasons for pending and failed jobs, and what to do about them."""

import re
from contextlib import suppress

from dsgd_bench.batch.records import JobRecord
from dsgd_bench.batch.slurm.commands import one_line, run_command
from dsgd_bench.batch.slurm.sbatch_output import BY_SIZE
from dsgd_bench.batch.states import PENDING
from dsgd_bench.errors import LaunchError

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
        if remedy := _find_remedy(reason):
            cancel = f"run `scancel {record.job}` and " if state == PENDING else ""
            return f"{text}; {remedy}, then {cancel}submit again"
    return text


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
