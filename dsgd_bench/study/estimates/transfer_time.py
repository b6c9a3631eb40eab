"""The time that transfers add to a step, for the estimate of a trial's duration."""

import math
import os

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.batch import job_env
from dsgd_bench.fabric.base import BITS_PER_BYTE
from dsgd_bench.host import environment
from dsgd_bench.host.links import HostLinks
from dsgd_bench.spec import communication
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.network import CPU_UPDATE, DEFAULT_PRESET, PRESETS
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import memory
from dsgd_bench.trace.bounds import step_time_bound
from dsgd_bench.trial import ballast

MAX_RANKS_FOR_BOUND = 64
"""Above this size transfers count as blocking, because a bound takes O(n^2) time."""

HOST_PASSES = 8
"""Rough passes of a CPU over the vector in a step: update, copies and averaging."""

SETUP_PASSES = 360
"""The time, in such passes, to allocate and touch its vectors, and for the warm-up."""


def estimate_added_seconds(trial: Trial, model_bytes: int, machine: Machine) -> float:
    """Return the seconds per step of transfers and ballast that no gradient hides."""
    one_host = memory.runs_on_this_host(machine) and not machine.slurm
    seconds = 0.0
    for links in _list_links(trial, machine, one_host=one_host):
        seconds = max(seconds, _exposed_transfer_seconds(trial, model_bytes, links))
    return seconds + estimate_update_seconds(trial, model_bytes, machine)


def estimate_update_seconds(trial: Trial, model_bytes: int, machine: Machine) -> float:
    """Return the seconds per step in which a CPU updates and copies a long vector."""
    passes = HOST_PASSES + trial.ranks_per_worker - 1  # a leader adds its members' too
    return passes * _time_pass(trial, model_bytes, machine)


def estimate_setup_seconds(trial: Trial, model_bytes: int, machine: Machine) -> float:
    """Return the seconds that long vectors add before and after a trial's steps."""
    return SETUP_PASSES * _time_pass(trial, model_bytes, machine)


def _time_pass(trial: Trial, model_bytes: int, machine: Machine) -> float:
    """Return the seconds of a CPU's pass over ballast or a workload; 0 without one."""
    one_host = memory.runs_on_this_host(machine) and not machine.slurm
    is_scaled = ballast.scales_bytes(trial, one_host=one_host)
    if trial.compute.parameters:
        makes_passes = not is_scaled
    else:
        makes_passes = trial.problem.kind == "torch" and trial.network is None
    if not makes_passes or trial.compute.device != "cpu":
        return 0.0
    ranks_per_core = trial.mpi_ranks / (os.cpu_count() or 1) if one_host else 1
    return BITS_PER_BYTE * model_bytes / CPU_UPDATE.rate * max(1, ranks_per_core)


def estimate_all_reduce(trial: Trial, model_bytes: int, machine: Machine) -> float:
    """Return the seconds in which the links all-reduce a model of this size."""
    one_host = memory.runs_on_this_host(machine) and not machine.slurm
    seconds = 0.0
    for links in _list_links(trial, machine, one_host=one_host):
        transfers = 2 * (1 - 1 / len(set(links.hosts)))
        seconds = max(seconds, transfers * BITS_PER_BYTE * model_bytes / links.rate)
    return seconds


def count_nodes(trial: Trial, machine: Machine) -> int:
    """Return the nodes of a trial; one for each rank if their size is unknown."""
    if trial.planned_nodes:
        return trial.planned_nodes
    if machine.node_sizes:
        return math.ceil(trial.mpi_ranks / machine.node_sizes[0])
    in_job = environment.read_integer(job_env.job_variables().nodes)
    return min(trial.mpi_ranks, in_job or trial.mpi_ranks)


def _list_links(trial: Trial, machine: Machine, *, one_host: bool) -> list[HostLinks]:
    """Return the nodes' links, which their ranks share, and any software throttle."""
    if trial.network is not None:
        rate = trial.network.inter_node.bandwidth
    elif one_host:
        rate = 0.0
    else:
        rate = machine.links.bandwidth or PRESETS[DEFAULT_PRESET].inter_node.bandwidth
    workers, links = trial.ranks, []
    nodes = min(workers, count_nodes(trial, machine))
    for count, bandwidth in (nodes, rate), (workers, trial.slowdown.links.bandwidth):
        if count > 1 and bandwidth:
            hosts = tuple(str(rank * count // workers) for rank in range(workers))
            links.append(HostLinks(hosts, bandwidth, {}))
    return links


def _exposed_transfer_seconds(
    trial: Trial, model_bytes: int, links: HostLinks
) -> float:
    busy_seconds = _link_seconds(trial, model_bytes, links)
    if trial.ranks <= MAX_RANKS_FOR_BOUND:
        with_transfers = step_time_bound(trial, model_bytes, links)
        without_transfers = step_time_bound(trial, model_bytes, links.slower(1e-12))
        if with_transfers and without_transfers:
            step_seconds = with_transfers.seconds
            if ALGORITHMS[trial.algorithm.kind].traffic == "pairs":
                # The bound may assume that every partner is on the same node.
                step_seconds = max(step_seconds, busy_seconds)
            return float(step_seconds - without_transfers.seconds)
    return busy_seconds


def _link_seconds(trial: Trial, model_bytes: int, links: HostLinks) -> float:
    """Return a link's busy time per step, if all partners are equally likely."""
    algorithm, settings = ALGORITHMS[trial.algorithm.kind], trial.algorithm.settings
    models = algorithm.sent(settings, trial.ranks)
    if models is None:
        models = 1.0 if algorithm.traffic == "pairs" else 0.0
    models *= communication.sent_fraction(settings, trial.problem.dtype)
    hosts = len(set(links.hosts))
    if algorithm.traffic == "all-reduce":
        models *= 2 * (hosts - 1) / hosts
    else:
        sharing = trial.ranks / hosts
        models *= sharing * (trial.ranks - sharing) / (trial.ranks - 1)
    return models * BITS_PER_BYTE * model_bytes / links.rate
