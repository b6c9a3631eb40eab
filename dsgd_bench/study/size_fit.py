"""The default sizes of a sweep that measures its gradients, fitted to the hardware.

Ranks that share a core or a GPU wait for each other, which decides the ranking.
"""

from collections.abc import Sequence
from pathlib import Path

from dsgd_bench.config import shipped
from dsgd_bench.host import placement, provenance
from dsgd_bench.host.placement import LocalPlacement
from dsgd_bench.io.phrases import join_names
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import allocation

SWEEPS = ("sweep", "sweep-large")
"""The shipped studies whose sizes follow the hardware."""

MIN_RANKS = 2
"""The fewest ranks on which algorithms differ."""


def has_open_sizes(study: Study) -> bool:
    """Return whether a study measures its gradients, at sizes that no user wrote."""
    is_shipped = study.path.stem in SWEEPS and shipped.is_shipped_study(study.path)
    if study.has_named_sizes or not is_shipped:
        return False
    return all(x.compute.mode == "measured" and not x.network for x in study.trials)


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
