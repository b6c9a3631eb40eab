"""The memory that Slurm gives to the ranks on one node of a job.

``--exclusive`` allocates all CPUs of a node, but only the memory that the job requests,
or else the site's default. ``--mem=0`` requests all of it. Some sites refuse every
memory option, so a job has one only where there is a default or a limit. A job that
exceeds the limit is usually accepted, but never runs.
"""

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

from dsgd_bench.batch.slurm import options
from dsgd_bench.spec.batch import SlurmSpec

REQUEST_VARIABLES = {
    "--mem": "SBATCH_MEM_PER_NODE",
    "--mem-per-cpu": "SBATCH_MEM_PER_CPU",
    "--mem-per-gpu": "SBATCH_MEM_PER_GPU",
}
"""The options that request memory, which exclude each other, and their variables."""

MIB_PER_UNIT = {"K": 2**-10, "": 1, "M": 1, "G": 2**10, "T": 2**20}

_SIZE = re.compile(r"(\d{1,12})([KMGT]?)B?", re.IGNORECASE)


class MemoryRequest(NamedTuple):
    """An amount of memory in MiB, per node or per CPU; 0 is the whole node."""

    mib: int = 0
    is_per_cpu: bool = False

    @property
    def option(self) -> str:
        """The option of sbatch that requests this amount."""
        return f"--mem-per-cpu={self.mib}" if self.is_per_cpu else f"--mem={self.mib}"

    def per_node(self, cpus: int) -> int:
        """Return the MiB for `cpus` CPUs of one node."""
        return self.mib * cpus if self.is_per_cpu else self.mib


WHOLE_NODE = MemoryRequest()


def takes_whole_memory(spec: SlurmSpec) -> bool:
    """Return whether a job has exclusive nodes, and the user requests no memory."""
    names = {option.partition("=")[0] for option in spec.options}
    return spec.exclusive and not any(
        name in names or os.environ.get(variable)
        for name, variable in REQUEST_VARIABLES.items()
    )


def find_request(script: str) -> MemoryRequest | None:
    """Return the request of a job; the whole node if its amount is unknown."""
    for name, variable in REQUEST_VARIABLES.items():
        if value := options.find_value(script, name) or os.environ.get(variable):
            size = _SIZE.fullmatch(value)
            if not size or name == "--mem-per-gpu":
                return WHOLE_NODE
            mib = int(int(size[1]) * MIB_PER_UNIT[size[2].upper()])
            return MemoryRequest(mib, is_per_cpu=name == "--mem-per-cpu")
    return None


def find_default(fields: Mapping[str, str]) -> MemoryRequest | None:
    """Return the default in the settings of a partition or of the cluster, if any."""
    if "DefMemPerGPU" in fields.get("JobDefaults", ""):
        return WHOLE_NODE
    return _find_setting(fields, "DefMem")


def find_limit(fields: Mapping[str, str]) -> MemoryRequest | None:
    """Return the limit in the settings of a partition or of the cluster, if any."""
    limit = _find_setting(fields, "MaxMem")
    return limit if limit and limit.mib else None


def _find_setting(fields: Mapping[str, str], prefix: str) -> MemoryRequest | None:
    for unit in ("CPU", "Node"):
        value = fields.get(f"{prefix}Per{unit}", "")
        if re.fullmatch(r"\d{1,12}", value):
            return MemoryRequest(int(value), is_per_cpu=unit == "CPU")
    return None


def compute_step_mib(request: MemoryRequest, script: str, cpus: int, mib: int) -> int:
    """Return the MiB of the ranks on a node that has `cpus` CPUs and `mib` MiB.

    With a number of CPUs per task, ``srun`` gives a step only the memory of these CPUs.
    """
    counts = [
        options.find_value(script, name)
        for name in ("--ntasks-per-node", "--cpus-per-task")
    ]
    has_all_cpus = options.find_value(script, "--exclusive") and (
        "SRUN_CPUS_PER_TASK" not in script
    )
    if all(map(str.isdecimal, counts)) and not has_all_cpus:
        cpus = int(counts[0]) * int(counts[1])
    return min(mib, request.per_node(cpus) or mib)
