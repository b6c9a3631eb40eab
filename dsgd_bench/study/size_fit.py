"""The default sizes of a sweep that measures its hardware, fitted to it.

Ranks that share a core or a GPU wait for each other, which decides the ranking.
"""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.batch import launcher_hosts
from dsgd_bench.batch.slurm import gpus as slurm_gpus
from dsgd_bench.config import shipped
from dsgd_bench.config.cells import gpu_sweep, protocols
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import placement, provenance
from dsgd_bench.host.placement import LocalPlacement
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import allocation

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

SWEEPS = ("sweep", "sweep-large")
"""The shipped studies whose sizes follow the hardware."""

MIN_RANKS = 2
"""The fewest ranks on which algorithms differ."""


class GpuLimit(NamedTuple):
    """The most ranks with a GPU of their own: on one node, and in a whole trial.

    `remedy` says how to raise the latter, if the placement keeps GPUs out of reach.
    """

    per_node: int
    ranks: float
    remedy: str = ""

    def is_exceeded_by(self, trial: Trial) -> bool:
        """Return whether ranks of the trial would share a GPU."""
        return trial.mpi_ranks > self.ranks or trial.ranks_per_node > self.per_node


def uses_gpus(study: Study) -> bool:
    """Return whether any trial runs on real GPUs."""
    return any(x.compute.device == "cuda" and not x.network for x in study.trials)


def list_visible_gpus() -> list[str]:
    """Return the PCI addresses of this process's GPUs; a trial explains their lack."""
    if not cuda_environment.has_cupy():
        return []
    try:
        from dsgd_bench.arrays import cuda

        return cuda.list_gpus()
    except ConfigError:
        return []


def gather_gpus(fabric: "MpiFabric") -> list[str]:
    """Return the GPU that each rank takes; empty if a rank sees none. Collective.

    A rank may see only some of its node's GPUs, as under ``--gpus-per-task``.
    """
    nodes, visible = fabric.nodes(), list_visible_gpus()
    local_rank = nodes[: fabric.rank].count(nodes[fabric.rank])
    gpus = fabric.gather(visible[local_rank % len(visible)] if visible else "")
    return gpus if all(gpus) else []


def find_gpu_limit_in_job(
    rank_nodes: Sequence[str], rank_gpus: Sequence[str]
) -> GpuLimit | None:
    """Return the limit of an MPI job, given the node and the GPU of each rank."""
    if not rank_gpus:
        return None
    by_node: dict[str, set[str]] = {}
    for node, gpu in zip(rank_nodes, rank_gpus, strict=True):
        by_node.setdefault(node, set()).add(gpu)
    counts = [len(gpus) for gpus in by_node.values()]
    return GpuLimit(max(counts), sum(counts))


def find_gpu_limit(
    trial: Trial, machine: Machine, *, is_new_job: bool = False
) -> GpuLimit | None:
    """Return the limit of ranks that are yet to be launched; None if it is unknown.

    They start in the enclosing batch job, unless there is none or `is_new_job` is set.
    Hosts that a launcher lists are assumed to have as many GPUs as this one.
    """
    nodes = 0 if is_new_job else len(allocation.batch_allocation(machine))
    if machine.slurm and not nodes:
        gpus = slurm_gpus.count_per_node(machine.slurm)
        return _find_limit_of_nodes(gpus, machine.slurm.ranks_per_node)
    gpus = allocation.count_job_gpus(machine) or len(list_visible_gpus())
    if not gpus:
        return None
    if nodes:
        return GpuLimit(gpus, gpus * nodes)
    if launcher_hosts.has_host_list(machine):
        return _find_limit_of_hosts(machine, gpus)
    if allocation.count_launched_nodes(trial, machine) == 1:
        return GpuLimit(gpus, gpus)
    return _find_limit_of_nodes(gpus, machine.ranks_per_node)


def _find_limit_of_nodes(gpus: int, ranks_per_node: int) -> GpuLimit | None:
    """Return the limit on any number of nodes, which a trial fills one by one."""
    if not (gpus and ranks_per_node):
        return None
    if ranks_per_node <= gpus:
        return GpuLimit(gpus, math.inf)
    return GpuLimit(gpus, gpus, f"set ranks_per_node = {gpus} in the machine file")


def _find_limit_of_hosts(machine: Machine, gpus: int) -> GpuLimit | None:
    per_node = machine.ranks_per_node
    ranks = 0
    while layout := launcher_hosts.place_ranks(machine, ranks + 1, per_node):
        if max(layout) > gpus:
            spread = launcher_hosts.place_ranks(machine, ranks + 1, gpus)
            remedy = f"set ranks_per_node = {gpus} in the machine file"
            return GpuLimit(gpus, ranks, remedy if max(spread) <= gpus else "")
        ranks += 1
    return None


def describe_sharing(study: Study, limit: GpuLimit | None) -> str:
    """Return a warning if ranks of a study will share GPUs, and otherwise ""."""
    if not limit:
        return ""
    on_gpus = [trial for trial in study.trials if trial.compute.device == "cuda"]
    sizes = sorted({x.mpi_ranks for x in on_gpus if limit.is_exceeded_by(x)})
    if not sizes:
        return ""
    remedy = f"use at most {pluralize(limit.per_node, 'rank')} per node"
    if limit.ranks == 1:
        remedy = "compare the algorithms on several GPUs"
    return (
        f"on {join_names([str(size) for size in sizes])} ranks, the ranks of a node "
        f"will share {pluralize(limit.per_node, 'GPU')}. They then wait for each "
        "other's kernels, and all-reduce runs without NCCL, which favors its rivals: "
        f"{limit.remedy or remedy}"
    )


def has_default_sizes(study: Study) -> bool:
    """Return whether a study is a shipped sweep, at sizes that no user wrote."""
    is_shipped = study.path.stem in SWEEPS and shipped.is_shipped_study(study.path)
    return is_shipped and not study.has_named_sizes


def has_unwritten_sizes(study: Study) -> bool:
    """Return whether a study is such a sweep, or a copy that has kept its sizes."""
    if study.has_named_sizes or not protocols.find(study.tables):
        return has_default_sizes(study)
    shipped_ranks = gpu_sweep.read_original()["study"]["ranks"]
    return bool(study.tables["study"].get("ranks") == shipped_ranks)


def has_open_sizes(study: Study) -> bool:
    """Return whether such a study measures its gradients, or uses real GPUs."""
    trials = study.trials
    is_measured = all(x.compute.mode == "measured" and not x.network for x in trials)
    return has_default_sizes(study) and (is_measured or uses_gpus(study))


def count_ranks_in_job(places: Sequence[LocalPlacement]) -> int:
    """Return how many of an MPI job's first ranks have cores of their own."""
    by_host: dict[str, list[LocalPlacement]] = {}
    for place in places:
        by_host.setdefault(place.host, []).append(place)
    ranks = 0
    for members in by_host.values():
        cores = [placement.parse_cpu_list(place.cores) for place in members]
        total = placement.usable_cores(cores, [place.quotas for place in members])
        fitting = int(total) // members[0].threads
        if fitting < len(members):  # a trial fills this host before the next
            return ranks + fitting
        ranks += len(members)
    return ranks


def count_launched_ranks(
    trial: Trial, machine: Machine, *, is_new_job: bool
) -> int | None:
    """Return how many new ranks get cores of their own; None for all, or if unknown."""
    if machine.slurm and is_new_job:
        return None
    if allocation.batch_allocation(machine):
        cpus = allocation.list_job_cpus()
        return sum(x // machine.threads_per_rank for x in cpus) if cpus else None
    uses_slurm = machine.slurm or Path(machine.launcher[0]).name == "srun"
    if uses_slurm or allocation.count_launched_nodes(trial, machine) != 1:
        return None
    return int(provenance.usable_cores()) // machine.threads_per_rank


def fit_sizes(study: Study, max_ranks: float, resource: str) -> tuple[list[int], str]:
    """Return the sizes within `max_ranks`, and their reason; both empty if all fit."""
    trials = [*study.trials, *(trial for trial, _ in study.excluded)]
    sizes = sorted({trial.mpi_ranks for trial in trials})
    limit = max(max_ranks, MIN_RANKS)
    skipped = [str(size) for size in sizes if size > limit]
    if not skipped:
        return [], ""
    fitting = [size for size in sizes if size <= limit] or [int(limit)]
    return fitting, (
        f"the trials on {join_names(skipped)} ranks are skipped, because they cannot "
        f"have {resource} of their own; every condition runs on {fitting[-1]}"
    )
