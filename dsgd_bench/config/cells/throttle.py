"""The software throttle of ``[large_messages]`` for ranks that share one host."""

from collections.abc import Sequence
from pathlib import Path

from msgspec import structs

from dsgd_bench.batch import launcher_hosts
from dsgd_bench.config.cells import conditions
from dsgd_bench.config.study import read_study
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial


def with_throttle(
    study: Study, machine: Machine, rank_nodes: Sequence[str] = ()
) -> Study:
    """Return a study whose large messages are throttled if they cross no network.

    The largest size decides, so that all sizes have the same condition.
    Inside an MPI job, `rank_nodes` has the node of each rank.
    """
    options = conditions.read_options(study.tables)
    if options is None or options.throttled is not None:
        return study
    large = list(filter(_follows_hosts, study.trials))
    if not large or large[0].network:
        return study
    largest = max(large, key=lambda trial: trial.mpi_ranks)
    if not _has_one_host(largest, study, machine, rank_nodes):
        return study
    throttled = read_study(study, {"large_messages.throttled": True})
    # The caller may have selected or changed trials.
    rows = {(trial.algorithm.kind, trial.seed) for trial in large}
    trials = [trial for trial in study.trials if not _follows_hosts(trial)]
    for position, trial in enumerate(throttled.trials):
        if _follows_hosts(trial) and (trial.algorithm.kind, trial.seed) in rows:
            trials.insert(position, trial)
    return structs.replace(throttled, trials=tuple(trials), omissions=study.omissions)


def _follows_hosts(trial: Trial) -> bool:
    """Return whether a trial has the one condition that is not always throttled."""
    is_large = trial.cell.table == conditions.LARGE_MESSAGES
    return is_large and trial.cell.condition == conditions.LARGE_MESSAGES_NAME


def _has_one_host(
    trial: Trial, study: Study, machine: Machine, rank_nodes: Sequence[str]
) -> bool:
    """Return whether a trial's ranks are known to share a host."""
    is_mpiexec = Path(machine.launcher[0]).name.startswith(("mpiexec", "mpirun"))
    starts_mpiexec = is_mpiexec and not (machine.slurm or rank_nodes)
    if starts_mpiexec and launcher_hosts.has_host_list(machine) and trial.nodes <= 1:
        ranks, per_node = trial.mpi_ranks, machine.ranks_per_node
        return len(launcher_hosts.place_ranks(machine, ranks, per_node)) == 1
    if trial.nodes:
        return trial.nodes == 1
    if rank_nodes:  # the lowest ranks run it, even if they alternate between nodes
        return len(set(rank_nodes[: trial.mpi_ranks])) == 1
    if len(study.allocation) > 1:  # a small trial runs on the fewest nodes
        return trial.mpi_ranks <= study.allocation[0]
    # A plain mpiexec knows no other host, whatever the machine file declares.
    is_local = starts_mpiexec and not launcher_hosts.has_placement_option(machine)
    if machine.node_sizes and not is_local:
        return trial.mpi_ranks <= machine.node_sizes[0]
    return starts_mpiexec
