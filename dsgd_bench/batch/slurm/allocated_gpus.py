"""The GPUs that Slurm has allocated to the enclosing job."""

import os
import re
from functools import cache

from dsgd_bench.batch.slurm import VARIABLES, commands, partitions
from dsgd_bench.errors import LaunchError

ID_VARIABLES = ("SLURM_JOB_GPUS", "SLURM_STEP_GPUS")
"""Variables with the indices of the allocated GPUs, which start at 0."""

COUNT_VARIABLES = (
    "SLURM_GPUS_ON_NODE",
    "SLURM_GPUS",
    "SLURM_GPUS_PER_NODE",
    "SLURM_GPUS_PER_SOCKET",
    "SLURM_GPUS_PER_TASK",
    "SLURM_NTASKS_PER_GPU",
)
"""Variables with a count, such as ``2`` or ``a100:2``, that implies GPUs."""

_GPU_RESOURCE = re.compile(r"\b(?:(?:Req|Alloc)?TRES|TresPer\w+)=\S*\bgres[/:]gpu\b")
_GPUS_PER_NODE = re.compile(
    r"\bTresPerNode=\S*?\bgpu(?::[\w.-]+?)??(?:[:=]([0-9]{1,6}))?(?![^\s,])"
)


def is_in_slurm_job() -> bool:
    """Return whether this process belongs to a Slurm job, even on a login node."""
    return bool(os.environ.get(VARIABLES.job))


def are_allocated() -> bool:
    """Return whether Slurm has given GPUs to the enclosing job."""
    if not is_in_slurm_job():
        return False
    counts = [os.environ.get(name, "").rpartition(":")[2] for name in COUNT_VARIABLES]
    if any(map(os.environ.get, ID_VARIABLES)) or set(counts) - {"", "0"}:
        return True
    # No variable shows the --gres of salloc on the login node.
    return is_on_login_node() and bool(_GPU_RESOURCE.search(_describe_job()))


def count_per_node(nodes: int, tasks: int) -> int:
    """Return the GPUs on each of the job's `nodes` with `tasks` tasks; 0 if unknown.

    The request counts before what this task was given, which may be only its own share.
    """
    if per_task := _read_count("SLURM_GPUS_PER_TASK"):
        return per_task * max(1, tasks // nodes)
    count = (
        _read_count("SLURM_GPUS_PER_NODE")
        or _read_count("SLURM_GPUS") // nodes
        or _count_entries("SLURM_JOB_GPUS")
        or _read_count("SLURM_GPUS_ON_NODE")
    )
    if count or not is_on_login_node():
        return count
    request = _GPUS_PER_NODE.search(_describe_job())
    return int(request[1] or 1) if request else 0


def _read_count(name: str) -> int:
    """Add up the GPUs in a variable such as ``4`` or ``a100:2,v100:2``."""
    entries = os.environ.get(name, "").split(",")
    numbers = [entry.rpartition(":")[2] for entry in entries]
    return sum(int(number) for number in numbers if re.fullmatch("[0-9]{1,6}", number))


def _count_entries(name: str) -> int:
    return len(os.environ[name].split(",")) if os.environ.get(name) else 0


def is_on_login_node() -> bool:
    """Return whether this host is not one of the job's nodes."""
    return not os.environ.get(VARIABLES.cpus)


def _describe_job() -> str:
    return _query_job(os.environ[VARIABLES.job])


@cache
def _query_job(job: str) -> str:
    try:
        process = commands.run_command(["scontrol", "--oneliner", "show", "job", job])
    except LaunchError:
        return ""
    return process.stdout


@cache
def site_ignores_gpus() -> bool:
    """Return whether Slurm knows no GPUs, so that a job cannot request any."""
    return partitions.SlurmCluster().lacks_gpu_resource
