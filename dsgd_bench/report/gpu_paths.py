"""The wording of each row's path between GPUs, and of its time for staging."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis.metrics import gpu_path
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.phrases import join_names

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
