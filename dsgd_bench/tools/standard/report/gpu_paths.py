"""The note on each row's path between GPUs, and on its time for staging."""

from dsgd_bench.analysis.metrics import gpu_path
from dsgd_bench.report.conditions import name_size
from dsgd_bench.report.gpu_paths import RowPath, find_shared_path, format_paths
from dsgd_bench.spec.network import PCIE_STAGING
from dsgd_bench.tools.standard.advice.grid import GridEntry, ResultGrid

BEST_CASE = "This staging is a best case, in which each GPU has its own bus."


def find_path(entry: GridEntry) -> str | None:
    """Return the path of an entry's runs; if they differ, the least direct one."""
    return find_shared_path(entry.all_runs)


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
    cells = grid.cells(situation)
    rows = [
        RowPath(row, find_path(cells[row]), find_staging_fraction(cells[row]))
        for row in grid.rows
        if row in cells
    ]
    where = f" on {name_size(situation.size, grid.sizes)}" * (len(grid.sizes) > 1)
    if not (paths := format_paths(rows)):
        return ""
    text = f"GPU paths{where}: {paths}."
    bandwidth = grid.find_trial(situation).factors.get("network.staging.bandwidth")
    is_best_case = (
        bandwidth == PCIE_STAGING.bandwidth and situation.size.ranks_per_node > 1
    )
    is_staged = any(row.path == gpu_path.STAGED for row in rows)
    return f"{text} {BEST_CASE}" if is_best_case and is_staged else text
