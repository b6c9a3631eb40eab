"""Handicaps: faults of the set-up that made some runs slower than they need to be."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.diagnosis.bus_bandwidth import find_slow_mpi
from dsgd_bench.analysis.metrics.gpu_path import IPC, NCCL, STAGED, find_gpu_path
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.metrics.slow_all_reduces import lacks_node_sum
from dsgd_bench.arrays.compiled import NUMPY
from dsgd_bench.fabric.gpu.ipc_fallback import IpcFailure
from dsgd_bench.host.placement import have_spare_cpus
from dsgd_bench.io.phrases import join_names

PASSIVE = "passive"
"""Preflight verdict meaning that passive-target RMA needs no progress thread."""


def needs_nccl(run: RunMetrics) -> bool:
    """Return whether a run is a form of AllReduce-SGD on several GPUs."""
    facts = run.trial.facts
    if not (facts and run.origin.gpu_libraries):
        return False
    return facts.traffic == "all-reduce" and "identical" in facts.traits


def select_without_nccl(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs of AllReduce-SGD that could have used NCCL, but did not."""
    return [
        run
        for run in filter(needs_nccl, runs)
        if any(choice.library != NCCL for choice in run.origin.gpu_libraries)
        if not _uses_ipc_on_shared_gpu(run)
    ]


def _uses_ipc_on_shared_gpu(run: RunMetrics) -> bool:
    has_ipc = run.provenance.get("gpu_transport", {}).get("messages") == IPC
    return has_ipc and any(gpu.ranks > 1 for gpu in run.origin.gpus)


def select_on_sockets(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs in which NCCL used TCP sockets, although the nodes have RDMA."""
    if not any(x.traffic.has_unused_rdma or x.traffic.network == "RDMA" for x in runs):
        return []
    return [
        run
        for run in runs
        if run.trial.nodes > 1 and find_gpu_path(run) == NCCL
        if run.origin.gpu_collectives.uses_sockets
    ]


def crosses_nodes_by_mpi(run: RunMetrics) -> bool:
    """Return whether a run sent its vectors to other nodes through MPI."""
    is_control = run.trial.facts is not None and run.trial.facts.control
    return run.trial.nodes > 1 and not is_control and find_gpu_path(run) != NCCL


def select_on_slow_mpi(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs that used MPI between nodes, if NCCL was much faster there."""
    return list(filter(crosses_nodes_by_mpi, runs)) if find_slow_mpi(runs) else []


def find_ipc_failure(run: RunMetrics) -> IpcFailure | None:
    """Return why a run's vectors were staged instead of using CUDA IPC, if so."""
    transport, facts = run.provenance.get("gpu_transport"), run.trial.facts
    is_staged = find_gpu_path(run) == STAGED or (facts and facts.uses_windows)
    if not (isinstance(transport, Mapping) and is_staged):
        return None
    kind, cause = transport.get("ipc_failure"), transport.get("windows_why")
    return IpcFailure(str(kind), str(cause)) if kind else None


def lacks_ipc(run: RunMetrics) -> bool:
    """Return whether a run was staged, although its machine could have had IPC."""
    failure = find_ipc_failure(run)
    return bool(failure and failure.remedy)


def select_on_numpy(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the measured CPU runs in which a rank had no compiled kernels."""
    runs = [run for run in runs if run.fabric != "virtual" and not run.origin.gpus]
    if not any(run.origin.host_kernels for run in runs):
        return []  # results of a version without compiled kernels
    return [run for run in runs if NUMPY in (run.origin.host_kernels or [NUMPY])]


def is_asynchronous(run: RunMetrics) -> bool:
    """Return whether a run's workers communicate without ending together."""
    facts = run.trial.facts
    return facts is not None and not (facts.end_together or facts.control)


def waits_for_target(run: RunMetrics) -> bool:
    """Return whether RMA made no progress while its target rank was computing."""
    return "waits" in _list_non_passive_verdicts(run.progress)


def lacks_spare_core(run: RunMetrics) -> bool:
    """Return whether some rank had no spare core, or the placement is unknown."""
    places = run.origin.placement
    return run.origin.oversubscribed or not (places and have_spare_cpus(places))


def select_without_progress(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the asynchronous runs whose RMA blocked, or had a starved thread."""
    affected = []
    for run in filter(is_asynchronous, runs):
        is_computed = run.trial.factors.get("compute.mode", "measured") == "measured"
        needs_thread = bool(_list_non_passive_verdicts(run.progress))
        is_starved = needs_thread and is_computed and lacks_spare_core(run)
        if is_starved or waits_for_target(run):
            affected.append(run)
    return affected


def _list_non_passive_verdicts(progress: Mapping[str, Any]) -> set[str]:
    verdicts: set[str] = set()
    for name, value in progress.items():
        if isinstance(value, Mapping):
            verdicts |= _list_non_passive_verdicts(value)
        elif name.startswith("verdict") and value != PASSIVE:
            verdicts.add(str(value))
    return verdicts


def select_with_dense_messages(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs of all-reduce whose user's DDP sends sparse gradients."""
    affected = []
    for run in runs:
        job = run.trial.cell.job
        if job and job.messages == "sparse" and run.trial.is_all_reduce:
            affected.append(run)
    return affected


HANDICAPS: dict[str, Callable[[Sequence[RunMetrics]], list[RunMetrics]]] = {
    "without NCCL": select_without_nccl,
    "with NCCL on TCP sockets": select_on_sockets,
    "without shared memory": lambda runs: list(filter(lacks_node_sum, runs)),
    "on a slower network than NCCL": select_on_slow_mpi,
    "without CUDA IPC": lambda runs: list(filter(lacks_ipc, runs)),
    "without the compiled kernels": select_on_numpy,
    "without asynchronous RMA progress": select_without_progress,
    "with dense messages": select_with_dense_messages,
}
"""The function that selects the affected runs, by the words that follow "ran".

Each handicap that has a remedy also has a warning, which gives it.
"""


def describe_handicap(
    runs: Sequence[RunMetrics], losers: Mapping[str, Sequence[RunMetrics]]
) -> str:
    """Return the first handicap of any of the named `losers` as a clause, or ``""``.

    `runs` are all runs of their condition.
    """
    for handicap, select_runs in HANDICAPS.items():
        affected = set(map(id, select_runs(runs)))
        names = [
            x for x, own in losers.items() if not affected.isdisjoint(map(id, own))
        ]
        if names:
            return f"{join_names(names)} ran {handicap}"
    return ""
