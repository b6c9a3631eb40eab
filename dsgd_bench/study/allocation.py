"""The nodes on which a study runs: those of the enclosing job, or else this host."""

import math
import os
import re
import sys
from collections import Counter
from collections.abc import Sequence
from itertools import accumulate
from pathlib import Path

from dsgd_bench.batch import job_env, launcher_hosts
from dsgd_bench.batch.slurm import allocated_gpus
from dsgd_bench.config import nodes
from dsgd_bench.config.cells import regrouping
from dsgd_bench.errors import ConfigError, LaunchError
from dsgd_bench.host import environment, provenance
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.ranks import launch

MIN_LOCAL_RANKS, MAX_LOCAL_RANKS = 2, 4
"""Range of the ranks that this host gets if neither a job nor a machine file says."""

ALL_RANKS_OPTION = f"--set study.ranks={nodes.ALL}"

SRUN_LAYOUT_OPTIONS = (
    "--ntasks-per-", "--tasks-per-node", "--dist", "-m", "--nodelist", "-w",
    "--nodefile", "-F",
)  # fmt: skip
"""Prefixes of further options with which ``srun`` is told where its tasks go."""

_TASK_COUNT = re.compile(r"([1-9][0-9]{0,5})(?:\(x([1-9][0-9]{0,5})\))?")
"""An item of Slurm's list of tasks or CPUs per node, such as "4" or "4(x16)"."""


def find_allocation(machine: Machine) -> tuple[int, ...]:
    """Return the ranks on each node that a process outside an MPI job can launch."""
    if sizes := batch_allocation(machine):
        return sizes
    cores = int(provenance.usable_cores()) // machine.threads_per_rank
    return machine.node_sizes or (min(max(cores, MIN_LOCAL_RANKS), MAX_LOCAL_RANKS),)


def batch_allocation(machine: Machine) -> tuple[int, ...]:
    """Return the ranks on each node of the enclosing batch job; empty outside one.

    If the job did not ask for a number of tasks, each node gets the machine's ranks per
    node, or else one rank, as with ``srun``.
    """
    job = job_env.job_variables()
    count = environment.read_integer(job.nodes) if job.tasks_per_node else None
    if not count:
        return ()
    sizes = requested_tasks()
    return sizes if len(sizes) == count else (machine.node_sizes or (1,)) * count


def requested_tasks() -> tuple[int, ...]:
    """Return the tasks on each node of the enclosing batch job, if it asked for any."""
    job = job_env.job_variables()
    if not any(map(os.environ.get, job.requested_tasks)):
        return ()
    return _read_counts(job.tasks_per_node)


def list_job_cpus() -> tuple[int, ...]:
    """Return the CPUs on each node of the enclosing batch job; empty if unknown."""
    return _read_counts(job_env.job_variables().cpus_per_node)


def _read_counts(variable: str) -> tuple[int, ...]:
    sizes: list[int] = []
    for item in os.environ.get(variable, "").split(","):
        if not (match := _TASK_COUNT.fullmatch(item)):
            return ()
        sizes += [int(match[1])] * int(match[2] or 1)
    return tuple(sizes)


def check_launchable(study: Study, machine: Machine) -> None:
    """Reject node counts that a process outside an MPI job cannot launch.

    Raises
    ------
    ConfigError
        If the batch job has fewer nodes, or the ranks per node are unknown.
    """
    if sizes := batch_allocation(machine):
        check_node_count(study, len(sizes), "batch job")
    else:
        check_ranks_per_node(study, machine)


def check_node_count(study: Study, available: int, job: str) -> None:
    """Raise a `ConfigError` if a trial needs more nodes than the `job` has."""
    needed = max((trial.nodes for trial in study.trials), default=0)
    if needed > available:
        raise ConfigError(
            f"study {study.name} needs {needed} nodes but this {job} has {available}: "
            f"use --nodes {available}, or start a job on {needed} nodes"
        )


def check_mpi_job(study: Study, rank_nodes: Sequence[str]) -> None:
    """Reject a study that is larger than the MPI job, given the node of each rank.

    Raises
    ------
    ConfigError
        If a trial needs more nodes than the job has.
    LaunchError
        If a trial needs more ranks.
    """
    check_node_count(study, len(set(rank_nodes)), "MPI job")
    size, counts = len(rank_nodes), {trial.mpi_ranks for trial in study.trials}
    if (needed := max(counts, default=0)) <= size:
        return
    if size == 1 and environment.is_rank() and not environment.launcher_world_size():
        raise LaunchError(
            f"study {study.name} needs {needed} ranks but this MPI job has 1: start "
            f"{needed} processes; if you did, the launcher does not match the MPI "
            f"library {environment.libmpi_path()}"
        )
    remedies = [f"add {ALL_RANKS_OPTION} to run it on {size}"] * bool(study.tables)
    if fitting := [count for count in sorted(counts) if count <= size]:
        options = " ".join(f"--ranks {count}" for count in fitting)
        remedies.append(f"add {options} to run the trials that fit")
    remedies.append(f"start it with mpiexec -n {needed} or without mpiexec")
    raise LaunchError(
        f"study {study.name} needs {needed} ranks but this MPI job has {size}: "
        + ", or ".join(remedies)
    )


def describe_mismatch(study: Study, node_sizes: Sequence[int]) -> str:
    """Return a note if a study's own rank count is not that of the job, else ""."""
    needed, size = max(trial.mpi_ranks for trial in study.trials), sum(node_sizes)
    if size in (0, needed) or not study.tables or nodes.is_sized_by_nodes(study):
        return ""
    is_measured = all(x.protocol and x.compute.mode == "measured" for x in study.trials)
    if needed < size and (is_measured or all(map(needs_own_gpus, study.trials))):
        return ""  # the further ranks may have no core or GPU of their own
    return (
        f"study {study.name} uses {'only ' * (needed < size)}{needed} ranks, but the "
        f"job has {size}: add {ALL_RANKS_OPTION} to run it on {size}"
    )


def check_ranks_per_node(study: Study, machine: Machine) -> None:
    """Raise a `ConfigError` if a study has several nodes of an unknown size."""
    needed = max((trial.nodes for trial in study.trials), default=0)
    if needed > 1 and nodes.is_sized_by_nodes(study) and not machine.node_sizes:
        counts = ",".join(map(str, sorted({trial.nodes for trial in study.trials})))
        raise ConfigError(
            f"study {study.name} needs {needed} nodes, but there is no job and no "
            "machine file with ranks_per_node: start it with mpiexec, srun or inside "
            "salloc, give such a file with --machine, or use dsgd-bench simulate; for "
            f"ranks on this host, replace --nodes by --set study.ranks={counts}"
        )


def count_job_gpus(machine: Machine) -> int:
    """Return the GPUs on each node of the enclosing Slurm job; 0 if that is unknown."""
    sizes = batch_allocation(machine)
    if not (sizes and allocated_gpus.is_in_slurm_job()):
        return 0
    return allocated_gpus.count_per_node(len(sizes), sum(sizes))


def needs_own_gpus(trial: Trial) -> bool:
    """Return whether a trial times its GPUs, so that sharing them matters."""
    is_timed = trial.compute.mode == "measured" or bool(trial.protocol)
    return trial.compute.device == "cuda" and is_timed


def _list_slots(trial: Trial, machine: Machine) -> tuple[int, ...]:
    """Return the ranks that each node of the batch job offers to a trial."""
    sizes = batch_allocation(machine)
    gpus = count_job_gpus(machine) if needs_own_gpus(trial) else 0
    with_own_gpus = tuple(min(size, gpus) for size in sizes)
    return with_own_gpus if trial.mpi_ranks <= sum(with_own_gpus) else sizes


def placement_options(trial: Trial, machine: Machine) -> list[str]:
    """Return the launcher options that put the ranks of a trial on its nodes.

    These are its `nodes`, or else the fewest of the batch job that hold its ranks.
    ``srun`` would spread them over the whole job. ``mpiexec`` fills one node after
    another, but with a rank per core unless the job has asked for tasks.
    """
    program = machine.launcher[0]
    if launcher_hosts.has_placement_option(machine):
        return []
    if Path(program).name == "srun":
        return _srun_options(trial, machine)
    if not (per_node := _choose_ranks_per_node(trial, machine)):
        return []
    family = launch.mpi_family(launch.find_launcher(program, sys.executable))
    if family in ("mpich", "intel"):
        return ["-ppn", str(per_node)]
    return ["--map-by", f"ppr:{per_node}:node"] if family == "openmpi" else []


def _choose_ranks_per_node(trial: Trial, machine: Machine) -> int:
    """Return the ranks that ``mpiexec`` must be told to put on a node, or else 0."""
    if trial.nodes:
        is_requested = sum(requested_tasks()[: trial.nodes]) == trial.mpi_ranks
        return trial.ranks_per_node if trial.nodes > 1 and not is_requested else 0
    if launcher_hosts.has_host_list(machine):
        ranks, per_node = trial.mpi_ranks, machine.ranks_per_node
        layout = launcher_hosts.place_ranks(machine, ranks, per_node)
        return per_node if layout and max(layout) <= per_node else 0
    slots, count = _list_slots(trial, machine), count_launched_nodes(trial, machine)
    if len(slots) <= 1 or slots == requested_tasks() or not count:
        return 0
    unit = trial.ranks_per_worker
    return unit * math.ceil(trial.mpi_ranks / count / unit)


def _srun_options(trial: Trial, machine: Machine) -> list[str]:
    """Return the options of ``srun`` for the first nodes that hold whole workers."""
    if trial.nodes:
        options = [f"--nodes={trial.nodes}"]
        if trial.mpi_ranks < sum(requested_tasks()[: trial.nodes]):  # for lack of GPUs
            options.append(f"--ntasks-per-node={trial.ranks_per_node}")
        return options
    if any(option.startswith(SRUN_LAYOUT_OPTIONS) for option in machine.launcher):
        return []
    unit, node_sizes = trial.ranks_per_worker, _list_slots(trial, machine)
    is_limited = node_sizes != batch_allocation(machine)  # by the nodes' GPUs
    if trial.mpi_ranks == sum(node_sizes) and not is_limited:
        return []  # the job's own layout applies
    if unit > max(node_sizes, default=0):
        unit = 1  # a worker spans nodes anyway
    capacity = 0
    for count, size in enumerate(node_sizes, start=1):
        capacity += size - size % unit
        if capacity < trial.mpi_ranks:
            continue
        options = [f"--nodes={count}"]
        per_node = unit * math.ceil(trial.mpi_ranks / count / unit)
        if is_limited:
            options.append(f"--ntasks-per-node={per_node}")
        if unit > 1 and count > 1 and per_node <= min(node_sizes[:count]):
            options.append(f"--distribution=plane={per_node}")  # splits no worker
        return options
    return []


def count_launched_nodes(trial: Trial, machine: Machine) -> int | None:
    """Return the nodes that a launch gives a trial; None if the launcher decides."""
    program, *options = machine.launcher
    name = Path(program).name
    layout = (*launcher_hosts.PLACEMENT_OPTIONS, *SRUN_LAYOUT_OPTIONS)
    has_layout = any(option.startswith(layout) for option in options)
    is_wrapper = not name.startswith(("srun", "mpiexec", "mpirun"))
    if is_wrapper or has_layout or launcher_hosts.has_host_list(machine):
        return None
    sizes = _list_slots(trial, machine)
    if trial.nodes and (sizes or name == "srun"):
        return trial.nodes
    for count, capacity in enumerate(accumulate(sizes), start=1):
        if capacity >= trial.mpi_ranks:
            return count
    return len(sizes) or 1


def fit_groups(study: Study, machine: Machine) -> Study:
    """Return a study whose workers per node fit a launch from outside an MPI job."""
    return regrouping.regroup(study, lambda trial: _place_ranks(trial, machine))


def _place_ranks(trial: Trial, machine: Machine) -> tuple[int, ...]:
    """Return the ranks on each node of a launch; empty if the study's nodes tell."""
    name, ranks = Path(machine.launcher[0]).name, trial.mpi_ranks
    is_mpiexec = name.startswith(("mpiexec", "mpirun"))
    if trial.nodes:
        return ()
    if is_mpiexec and launcher_hosts.has_host_list(machine):
        return launcher_hosts.place_ranks(machine, ranks, machine.ranks_per_node)
    slots, count = _list_slots(trial, machine), count_launched_nodes(trial, machine)
    if machine.slurm and not slots:  # as in the job that `submit` would request
        return nodes.NodeLayout(machine.node_sizes).distribute(trial)
    if count == 1 and (is_mpiexec or slots):
        return (ranks,)
    spreads_evenly = name == "srun" or slots != requested_tasks()
    if not (slots and count and spreads_evenly) or ranks % count:
        return ()
    return (ranks // count,) * count if ranks <= count * min(slots[:count]) else ()


def count_planned_nodes(trial: Trial, machine: Machine) -> int:
    """Return the nodes on which a launch is expected to run a trial; 0 if unknown."""
    name, ranks = Path(machine.launcher[0]).name, trial.mpi_ranks
    is_mpiexec = name.startswith(("mpiexec", "mpirun"))
    if is_mpiexec and launcher_hosts.has_host_list(machine):
        return len(launcher_hosts.place_ranks(machine, ranks, machine.ranks_per_node))
    count = count_launched_nodes(trial, machine)
    if count and (is_mpiexec or batch_allocation(machine)):
        return count
    return math.ceil(ranks / machine.ranks_per_node) if machine.ranks_per_node else 0


def select_ranks(trial: Trial, rank_nodes: Sequence[str]) -> list[int]:
    """Return the ranks of an MPI job that run a trial, given the node of each rank.

    They are the lowest ranks, or for a trial with `nodes` those on the first nodes.
    """
    if not trial.nodes:
        return list(range(trial.mpi_ranks))
    chosen = set(list(Counter(rank_nodes))[: trial.nodes])
    seen: Counter[str] = Counter()
    by_position = []
    for rank, node in enumerate(rank_nodes):
        if node in chosen:
            by_position.append((seen[node], rank))
            seen[node] += 1
    # A trial from a trace or a snapshot may have fewer ranks than these nodes.
    return sorted(rank for _, rank in sorted(by_position)[: trial.mpi_ranks])
