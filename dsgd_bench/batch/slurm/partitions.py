"""The limits of Slurm's partitions on node counts, and the memory of their nodes.

By default Slurm accepts a job that its partition can never run, and leaves it pending.
``sbatch --test-only`` does not tell such a job from one that waits for a drained node.
"""

import os
import re
from collections.abc import Sequence
from typing import NamedTuple, cast

from dsgd_bench.batch.groups import TrialGroup
from dsgd_bench.batch.slurm import commands, script
from dsgd_bench.errors import ConfigError, LaunchError
from dsgd_bench.io.escape import printable
from dsgd_bench.spec.batch import SlurmSpec

_FIELD = re.compile(r"(\w+)=(\S+)")
_NO_SUBMIT_PLUGIN = re.compile(r"^JobSubmitPlugins\s*= \(null\)", re.MULTILINE)

UNCONFIGURED_MIB = 1
"""The memory that Slurm reports for a node whose ``RealMemory`` is not set."""


class Partition(NamedTuple):
    """A partition, with the range of nodes that a job may ask for."""

    name: str
    is_default: bool
    nodes: range


def check_node_counts(groups: Sequence[TrialGroup]) -> None:
    """Reject node counts that their partition cannot give, if Slurm says so.

    Raises
    ------
    ConfigError
        If a job has more or fewer nodes than each partition that it may go to allows.
    """
    if not groups:
        return
    partitions = _read_partitions(has_qos=bool(cast(SlurmSpec, groups[0].batch).qos))
    for group in groups if partitions else ():
        candidates = _candidates(group, partitions)
        if candidates and not any(group.nodes in each.nodes for each in candidates):
            raise _size_error(group.nodes, candidates, partitions)


def memory_per_node(groups: Sequence[TrialGroup]) -> int | None:
    """Return the bytes of the largest node that a job may get; None if unknown."""
    partitions = _read_partitions(has_qos=False) if groups else []
    names = {each.name for group in groups for each in _candidates(group, partitions)}
    if not names:
        return None
    selection = f"--partition={','.join(sorted(names))}"
    sizes = _query("sinfo", "--noheader", "--exact", selection, "--format=%m")
    mib = [int(size) for size in re.findall(r"^(\d{1,12}) *$", sizes, re.MULTILINE)]
    return max(mib) * 2**20 if mib and min(mib) > UNCONFIGURED_MIB else None


def _read_partitions(*, has_qos: bool) -> list[Partition]:
    """Return the partitions; a QOS may lift their limits, but not add nodes."""
    partitions = []
    output = _query("scontrol", "--all", "--oneliner", "show", "partition")
    for line in output.splitlines():
        fields = dict(_FIELD.findall(line))
        numbers = {k: int(v) for k, v in fields.items() if re.fullmatch(r"\d{1,9}", v)}
        if "PartitionName" in fields and (total := numbers.get("TotalNodes")):
            limits = {} if has_qos else numbers
            low = max(limits.get("MinNodes", 1), 1)
            high = min(limits.get("MaxNodes", total), total)
            name, is_default = fields["PartitionName"], fields.get("Default") == "YES"
            partitions.append(Partition(name, is_default, range(low, high + 1)))
    return partitions


def _candidates(group: TrialGroup, partitions: list[Partition]) -> list[Partition]:
    """Return the partitions to which Slurm may send a job."""
    if names := script.select_partition(group) or os.environ.get("SBATCH_PARTITION"):
        return [each for each in partitions if each.name in names.split(",")]
    if _NO_SUBMIT_PLUGIN.search(_query("scontrol", "show", "config")):
        return [each for each in partitions if each.is_default]
    return partitions  # the site's plug-in may choose any


def _size_error(
    nodes: int, candidates: list[Partition], partitions: list[Partition]
) -> ConfigError:
    limits = " and ".join(
        f"the partition {name} allows {sizes.start} to {sizes.stop - 1}"
        for name, _, sizes in candidates
    )
    others = ", ".join(each.name for each in partitions if nodes in each.nodes)
    remedy = f", or name another in slurm.partitions ({others})" if others else ""
    return ConfigError(
        printable(
            f"the study has a job on {nodes} node{'s' * (nodes > 1)}, but {limits}: "
            f"change --nodes{remedy}; nothing was submitted"
        )
    )


def _query(*command: str) -> str:
    """Return the output of a command; empty if it fails, so that sbatch decides."""
    try:
        return commands.run_command(command).stdout
    except LaunchError:
        return ""
