"""Warnings about the set-up of GPU nodes: their networks, cores, NUMA nodes and NICs.

The first sentence of each is complete, because a short report prints only that one.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.analysis.diagnosis.bus_bandwidth import find_slow_mpi
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.analysis.metrics.gpu_path import NCCL, STAGED, find_gpu_path
from dsgd_bench.analysis.metrics.handicaps import crosses_nodes_by_mpi, find_ipc_failure
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.host import placement
from dsgd_bench.host.affinity import CXI_VARIABLE, UCX_VARIABLE, Affinity, permits_ucx
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.provenance import tuning_variables
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.spec.network import AVERAGING_CORES


class _Rank(NamedTuple):
    place: placement.RankPlacement
    affinity: Affinity


def check_nccl_network(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if NCCL used TCP sockets between nodes, or may have."""
    used = [
        run.origin.gpu_collectives
        for run in runs
        if run.trial.nodes > 1 and find_gpu_path(run) in (NCCL, None)
    ]
    if any(collectives.uses_sockets for collectives in used):
        yield (
            "NCCL used TCP sockets between nodes, which handicaps all-reduce if they"
            " have a faster network. Load the site's NCCL network plug-in (aws-ofi-nccl"
            " on Slingshot), and check NCCL_NET and NCCL_IB_DISABLE. Do both in the"
            " machine file, and repeat the command."
        )
    elif any(collectives.network == "unknown" for collectives in used):
        yield (
            "NCCL's network is unknown, so search the job's output for \"Using network"
            ' Socket", which handicaps all-reduce. With NCCL_DEBUG=INFO, the report'
            " can name the network only if NCCL_DEBUG_FILE is set too."
        )


def check_mpi_network(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if MPI had a much slower network between nodes than NCCL."""
    if rates := find_slow_mpi(runs):
        labels = [run.trial.label for run in runs if crosses_nodes_by_mpi(run)]
        rows = join_names([*dict.fromkeys(labels)]) or "the algorithms that use MPI"
        yield (
            f"MPI reaches only {format_si(rates.mpi, 'bit/s')} between nodes, and NCCL"
            f" {format_si(rates.nccl, 'bit/s')}, which handicaps {rows}. MPI may have"
            " fallen back to TCP, or may use fewer NICs. Use the site's MPI library,"
            " and repeat the command."
        )


def check_ipc_fallback(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if algorithms were staged because the test of IPC had failed."""
    names_by_failure = defaultdict(list)
    for run in runs:
        if failure := find_ipc_failure(run):
            names_by_failure[failure].append(name_kind(run.trial.algorithm))
    for failure, names in names_by_failure.items():
        cause = printable(failure.cause).replace(". ", "; ")  # it stays one sentence
        algorithms = join_names(sorted(set(names)))
        text = f"GPU {failure._replace(cause=cause).explain(algorithms)}."
        if failure.remedy:
            text += " Then run the study again in another results folder."
        yield text


def check_staging_cores(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if GPU ranks had too few cores to average models in staged RMA windows."""
    counts = [
        _count_cores_per_rank(node)
        for run in runs
        if run.trial.facts and run.trial.facts.one_sided
        if find_gpu_path(run) == STAGED
        for node in _list_nodes(run)
    ]
    if (cores := min(counts, default=AVERAGING_CORES)) < AVERAGING_CORES:
        yield (
            f"AD-PSGD averages staged models on {AVERAGING_CORES} cores per rank, but"
            f" some ranks had only {cores:.2g}. It is therefore slower than it could"
            f" be. Add --cpus-per-task={AVERAGING_CORES} to srun, or set"
            " slurm.cores_per_rank in the machine file."
        )


def check_numa(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if a rank staged vectors far from its GPU, or sent them by a distant NIC."""
    staged = [run for run in runs if find_gpu_path(run) == STAGED]
    ranks = [rank for run in staged for node in _list_nodes(run) for rank in node]
    if rank := next((x for x in ranks if _has_distant_cores(x.affinity)), None):
        cores = placement.format_cpu_list(rank.affinity.cpu_numa)
        yield (
            f"Some ranks had their cores and their GPU on different NUMA nodes (on"
            f" {printable(rank.place.host)}: {cores} and {rank.affinity.gpu_numa})."
            " Staging is then slower. Bind each rank to the cores that"
            " nvidia-smi topo -m lists for its GPU (srun --cpu-bind=mask_cpu:...)."
        )
    ranks = [rank for node in _list_senders(runs) for rank in node]
    if rank := next((x for x in ranks if _has_distant_nic(x.affinity)), None):
        yield (
            f"Some ranks were given a NIC on another NUMA node than their GPU (on"
            f" {printable(rank.place.host)}: {printable(rank.affinity.nic)}). Select"
            " the NIC that nvidia-smi topo -m shows nearest to each rank's GPU."
        )


def check_shared_nics(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if the GPU ranks of a node shared NICs while others were unused."""
    for node in _list_senders(runs):
        used = {rank.affinity.nic for rank in node}
        available = min(rank.affinity.nic_count for rank in node)
        if "" not in used and len(used) < min(len(node), available):
            variable = CXI_VARIABLE if min(used).startswith("cxi") else UCX_VARIABLE
            is_certain = all(rank.affinity.nic_is_chosen for rank in node)
            yield (
                f"The {len(node)} ranks of {printable(node[0].place.host)}"
                f" {'used' if is_certain else 'may have used'} only {len(used)} of its"
                f" {available} NICs for MPI, while NCCL chooses its own. Give each rank"
                f" the NIC nearest to its GPU, with {variable}."
            )
            return


def _list_nodes(run: RunMetrics) -> list[list[_Rank]]:
    """Return the GPU ranks of each real node; of a group, only its leader."""
    nodes = defaultdict(list)
    has_ucx = permits_ucx(tuning_variables(run) or {})
    for place, gpu in zip(run.origin.placement, run.origin.gpus, strict=False):
        affinity = gpu.affinity
        # Traces up to 0.7.0 have UCX's NIC even if another library carried the traffic.
        if not (has_ucx or affinity.nic.startswith("cxi")):
            affinity = structs.replace(affinity, nic="", nic_is_chosen=False)
        nodes[place.node].append(_Rank(place, affinity))
    return list(nodes.values())


def _list_senders(runs: Sequence[RunMetrics]) -> Iterator[list[_Rank]]:
    """Yield the nodes of the runs that sent vectors to other nodes through MPI."""
    for run in runs:
        if crosses_nodes_by_mpi(run):
            yield from _list_nodes(run)


def _count_cores_per_rank(node: Sequence[_Rank]) -> float:
    cores = [placement.parse_cpu_list(rank.place.cores) for rank in node]
    total = placement.usable_cores(cores, [rank.place.quotas for rank in node])
    return min(total / len(node), *map(len, cores))


def _has_distant_cores(affinity: Affinity) -> bool:
    is_known = bool(affinity.cpu_numa) and affinity.gpu_numa is not None
    return is_known and affinity.gpu_numa not in affinity.cpu_numa


def _has_distant_nic(affinity: Affinity) -> bool:
    has_choice = affinity.nic_is_chosen and affinity.gpu_numa in affinity.nic_numa
    return has_choice and affinity.own_nic_numa not in (None, affinity.gpu_numa)
