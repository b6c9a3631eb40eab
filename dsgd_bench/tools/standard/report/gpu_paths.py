"""The note on each row's path between GPUs, and on its time for staging."""

from collections import defaultdict

from dsgd_bench.analysis.metrics import gpu_path
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.conditions import name_size
from dsgd_bench.spec.network import PCIE_STAGING
from dsgd_bench.tools.standard.advice.grid import GridEntry, ResultGrid

PATH_NAMES = {
    gpu_path.NCCL: "NCCL",
    gpu_path.GPU_AWARE: "GPU-aware MPI",
    gpu_path.IPC: "CUDA IPC",
    gpu_path.STAGED: "host memory",
}

BEST_CASE = "This staging is a best case, in which each GPU has its own bus."


def find_path(entry: GridEntry) -> str | None:
    """Return the path of an entry's runs; if they differ, the least direct one."""
    found = set(map(gpu_path.find_gpu_path, entry.all_runs))
    return next((path for path in reversed(gpu_path.PATHS) if path in found), None)


def find_staging_fraction(entry: GridEntry) -> float | None:
    """Return the median fraction of a step during which a worker was staging."""
    if not (entry.config and find_path(entry)):
        return None
    return entry.config.group.median(lambda run: run.times.staging_fraction)


def describe_paths(grid: ResultGrid) -> str:
    """Return the paths in the first condition of the largest size, or ``""``."""
    situations = [each for each in grid.situations if each in grid.entries]
    if not situations:
        return ""
    situation = max(situations, key=lambda each: each.size)
    cells, rows = grid.cells(situation), defaultdict(list)
    for entry in (cells[row] for row in grid.rows if row in cells):
        rows[find_path(entry)].append(entry)
    clauses = [
        f"{name} for {_list_rows(rows[path])}"
        for path, name in PATH_NAMES.items()
        if path in rows
    ]
    where = f" on {name_size(situation.size, grid.sizes)}" * (len(grid.sizes) > 1)
    if not clauses:
        return ""
    text = f"GPU paths{where}: {'; '.join(clauses)}."
    bandwidth = grid.find_trial(situation).factors.get("network.staging.bandwidth")
    is_best_case = (
        bandwidth == PCIE_STAGING.bandwidth and situation.size.ranks_per_node > 1
    )
    return f"{text} {BEST_CASE}" if is_best_case and gpu_path.STAGED in rows else text


def _list_rows(entries: list[GridEntry]) -> str:
    """Return "adpsgd (staging takes 40% of its step) and sgp (9%)"."""
    names, template = [], "{} (staging takes {} of its step)"
    for entry in entries:
        if fraction := find_staging_fraction(entry):
            percent = f"{fraction:.0%}" if fraction >= 0.01 else "under 1%"
            names.append(template.format(entry.row, percent))
            template = "{} ({})"
        else:
            names.append(entry.row)
    return join_names(names)
