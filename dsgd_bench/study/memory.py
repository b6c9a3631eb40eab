"""Memory demand of a study's trials, and the memory available to their ranks."""

from collections import defaultdict
from collections.abc import Sequence

from dsgd_bench.batch import job_env
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.memory import MemoryDemand
from dsgd_bench.spec.trial import BudgetSpec, Trial
from dsgd_bench.study.ranks import launch
from dsgd_bench.trial.scoring.snapshot_budget import host_demand


def shared_demands(trials: Sequence[Trial]) -> list[MemoryDemand | None]:
    """Return for each MPI trial the largest host demand among those compared with it.

    Trials with the same ranks and budget then keep the same number of snapshots,
    whatever their algorithm and optimizer. Simulated trials get None.
    """
    groups: dict[tuple[int, BudgetSpec], list[MemoryDemand]] = defaultdict(list)
    for trial in trials:
        if trial.network is None:
            groups[trial.mpi_ranks, trial.budget].append(host_demand(trial))
    largest = {key: MemoryDemand.largest(group) for key, group in groups.items()}
    return [
        largest[trial.mpi_ranks, trial.budget] if trial.network is None else None
        for trial in trials
    ]


def runs_on_this_host(machine: Machine) -> bool:
    """Return whether the machine's launcher starts all ranks on this host."""
    nodes = environment.read_integer(job_env.job_variables().nodes) or 1
    return nodes == 1 and not launch.has_custom_launcher(machine)


def available_for_ranks(machine: Machine) -> int | None:
    """Return the bytes that all ranks will share, or None if only they can tell.

    That is the case on other hosts, in a job that starts later, and inside an MPI job.
    """
    if machine.batch or environment.is_rank() or not runs_on_this_host(machine):
        return None
    return environment.available_memory()
