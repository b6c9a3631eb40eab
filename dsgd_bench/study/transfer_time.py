"""The time that transfers add to a step, for the estimate of a trial's duration."""

import os

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.base import BITS_PER_BYTE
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

HOST_PASSES = 4
"""Rough passes of a CPU over the ballast in a step: update, copies and averaging."""


def estimate_added_seconds(trial: Trial, model_bytes: int, machine: Machine) -> float:
    """Return the seconds per step of transfers and ballast that no gradient hides."""
    one_host = memory.runs_on_this_host(machine) and not machine.batch
    seconds = 0.0
    if trial.ranks > 1 and (rate := _find_link_rate(trial, machine, one_host=one_host)):
        seconds += _exposed_transfer_seconds(trial, model_bytes, rate)
    is_scaled = ballast.scales_bytes(trial, one_host=one_host)
    if trial.compute.parameters and trial.compute.device == "cpu" and not is_scaled:
        ranks_per_core = trial.mpi_ranks / (os.cpu_count() or 1) if one_host else 1
        one_pass = BITS_PER_BYTE * model_bytes / CPU_UPDATE.rate
        seconds += HOST_PASSES * one_pass * max(1, ranks_per_core)
    return seconds


def _find_link_rate(trial: Trial, machine: Machine, *, one_host: bool) -> float:
    """Return the bit/s of the slowest link, assumed if unknown; 0 without links."""
    if trial.network is not None:
        rate = trial.network.inter_node.bandwidth if trial.planned_nodes > 1 else 0.0
    elif one_host:
        rate = 0.0
    else:
        rate = machine.links.bandwidth or PRESETS[DEFAULT_PRESET].inter_node.bandwidth
    return min(filter(None, (rate, trial.slowdown.links.bandwidth)), default=0.0)


def _exposed_transfer_seconds(trial: Trial, model_bytes: int, rate: float) -> float:
    if trial.ranks <= MAX_RANKS_FOR_BOUND:
        links = HostLinks(tuple(map(str, range(trial.ranks))), rate, {})
        with_transfers = step_time_bound(trial, model_bytes, links)
        without_transfers = step_time_bound(trial, model_bytes, links.slower(1e-12))
        if with_transfers and without_transfers:
            return float(with_transfers.seconds - without_transfers.seconds)
    algorithm, settings = ALGORITHMS[trial.algorithm.kind], trial.algorithm.settings
    models = algorithm.sent(settings, trial.ranks) or 0.0
    models *= communication.sent_fraction(settings, trial.problem.dtype)
    if algorithm.traffic == "all-reduce":
        models *= 2 * (trial.ranks - 1) / trial.ranks
    return models * BITS_PER_BYTE * model_bytes / rate
