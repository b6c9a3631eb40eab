"""The nodes, MPI library and transport of measured runs, for a report's heading."""

from collections.abc import Mapping, Sequence

from dsgd_bench.analysis.metrics.run_environment import GpuCollectives
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.host.mpi_bugs import identify_library
from dsgd_bench.io.escape import printable
from dsgd_bench.report.conditions import format_nodes
from dsgd_bench.report.gpu_paths import PATH_NAMES

LIBRARY_NAMES = {
    "cray": "Cray MPICH",
    "intel": "Intel MPI",
    "mpich": "MPICH",
    "openmpi": "Open MPI",
}

MAX_LIBRARY_CHARACTERS = 40
"""Length to which the version string of an unknown library is cut."""

MAPPED = "shared memory within a node, MPI between nodes"
UNMAPPED = "shared memory within a node except for RMA windows, MPI between nodes"


def has_unmapped_windows(run: RunMetrics) -> bool:
    """Return whether the MPI library mapped no window of the ranks on a node."""
    return run.provenance.get("window_transport") == "mpi"


def describe_platform(
    runs: Sequence[RunMetrics], *, names_gpu_paths: bool = True
) -> list[str]:
    """Return "MPICH 5.0.2 on 1 node" and the transport; nothing for simulations.

    Without `names_gpu_paths`, the transport of GPUs is only NCCL and its network.
    """
    runs = [r for r in runs if r.fabric != "virtual" and "mpi_library" in r.provenance]
    if not runs:
        return []
    libraries = {_name_library(str(run.provenance["mpi_library"])) for run in runs}
    counts = [run.trial.nodes for run in runs if run.trial.nodes] or [0]
    fewest, most = min(counts), max(counts)
    nodes = " on " + f"{fewest} to " * (fewest < most) + format_nodes(most)
    # A run without collectives would name the same transport again, without NCCL.
    runs = [x for x in runs if x.origin.gpu_collectives.library != "none"] or runs
    names = (_name_transport(x, most, names_gpu_paths=names_gpu_paths) for x in runs)
    transports = sorted(set(filter(None, names)))
    if any(map(has_unmapped_windows, runs)):
        transports = [UNMAPPED if name == MAPPED else name for name in transports]
    return [
        " and ".join(sorted(libraries)) + nodes * bool(most),
        *[f"transport: {', or '.join(transports)}"] * bool(transports),
    ]


def _name_library(version_string: str) -> str:
    family, version = identify_library(version_string)
    if family not in LIBRARY_NAMES:
        return " ".join(version_string.split())[:MAX_LIBRARY_CHARACTERS]
    return f"{LIBRARY_NAMES[family]} {'.'.join(map(str, version))}"


def _name_transport(run: RunMetrics, nodes: int, *, names_gpu_paths: bool) -> str:
    """Return the transport of a run in a study on up to `nodes`; ``""`` if unknown."""
    if isinstance(gpu := run.provenance.get("gpu_transport"), Mapping):
        windows, messages = (str(gpu.get(key)) for key in ("windows", "messages"))
        nccl = _name_nccl(run.origin.gpu_collectives, nodes)
        if not names_gpu_paths:
            return nccl
        return (
            f"windows through {PATH_NAMES.get(windows, windows)}, messages through"
            f" {PATH_NAMES.get(messages, messages)}"
        ) + f", collectives through {nccl}" * bool(nccl)
    if run.provenance.get("transport") == "shared":
        return MAPPED if nodes > 1 else "shared memory"
    return "MPI" if run.provenance.get("transport") == "mpi" else ""


def _name_nccl(collectives: GpuCollectives, nodes: int) -> str:
    """Return "NCCL" if it was used, with its network if there are several nodes."""
    if collectives.library != "nccl":
        return ""
    network = "TCP sockets" if collectives.uses_sockets else collectives.network
    network = "an unknown network" if network == "unknown" else network
    is_named = nodes > 1 and bool(network)
    return "NCCL" + f" over {printable(network)}" * is_named
