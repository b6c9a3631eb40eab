"""The wording of each row's path between GPUs, and of its time for staging."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from dsgd_bench.analysis.metrics import gpu_path
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.phrases import join_names
from dsgd_bench.spec.network import PRESET_SOURCES, PRESETS

PATH_NAMES = {
    gpu_path.NCCL: "NCCL",
    gpu_path.GPU_AWARE: "GPU-aware MPI",
    gpu_path.IPC: "CUDA IPC",
    gpu_path.STAGED: "host memory",
}


class RowPath(NamedTuple):
    """A row's path, and the fraction of a step during which a worker was staging."""

    name: str
    path: str | None
    staging: float | None


def name_gpu_links(bandwidth: float, ranks_per_node: int) -> str:
    """Return a preset's links between the GPUs of a node; "" for any other rate."""
    presets = [PRESETS[x] for x in PRESET_SOURCES if PRESETS[x].ranks_per_node > 1]
    names = [x.name for x in presets if x.intra_node.bandwidth == bandwidth]
    if not names or ranks_per_node < 2:
        return ""
    link = "PCIe" if "pcie" in names else "NVLink"
    others = [name for name in ("nvlink-direct", "pcie") if name not in names]
    return (
        f"{link} with {bandwidth / 8e9:.0f} GB/s inside a node (for other nodes, "
        f"--profile {join_names(others, 'or')})"
    )


def describe_gpu_links(settings: Mapping[str, Any]) -> str:
    """Return that assumption as a sentence, given a trial's flat settings."""
    bandwidth = settings.get("network.intra_node.bandwidth", 0.0)
    links = name_gpu_links(bandwidth, settings.get("network.ranks_per_node", 1))
    return links and f"The simulation assumes {links}."


def find_shared_path(runs: Sequence[RunMetrics]) -> str | None:
    """Return the path of some runs; if they differ, the least direct one."""
    found = set(map(gpu_path.find_gpu_path, runs))
    return next((path for path in reversed(gpu_path.PATHS) if path in found), None)


def format_paths(rows: Sequence[RowPath]) -> str:
    """Return "NCCL for A; host memory for B (staging takes 40% of its step)"."""
    clauses = []
    for path, path_name in PATH_NAMES.items():
        names, template = [], "{} (staging takes {} of its step)"
        for row in rows:
            if row.path == path and row.staging:
                percent = f"{row.staging:.0%}" if row.staging >= 0.01 else "under 1%"
                names.append(template.format(row.name, percent))
                template = "{} ({})"
            elif row.path == path:
                names.append(row.name)
        if names:
            clauses.append(f"{path_name} for {join_names(names)}")
    return "; ".join(clauses)
