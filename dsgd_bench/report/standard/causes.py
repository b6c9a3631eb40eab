"""The table of why each algorithm of a benchmark is slower than the leader."""

from collections.abc import Iterator, Sequence
from itertools import product

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.report.standard.grid import ThroughputGrid, throughput
from dsgd_bench.report.standard.table import name_size
from dsgd_bench.report.tables.losers import TITLE
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection
from dsgd_bench.report.verdict_reason import find_cause

COLUMNS = (
    ReportColumn("size", "", str, left=True),
    ReportColumn("condition", "", str, left=True),
    ReportColumn("algorithm", "", str, left=True),
    ReportColumn("throughput", "", str),
    ReportColumn("cause", "", str, left=True, wide=True),
)

NOTES = ("Throughput is relative to the leader's. Small differences are left out.",)


def build_section(
    grid: ThroughputGrid, configs: Sequence[ConfigSummary]
) -> TableSection | None:
    """Return the main cause of each clear defeat; None without any."""
    cells = tuple(_list_defeats(grid, configs))
    return TableSection(TITLE, ReportTable(COLUMNS, cells), NOTES) if cells else None


def _list_defeats(
    grid: ThroughputGrid, configs: Sequence[ConfigSummary]
) -> Iterator[tuple[str, ...]]:
    summaries = {id(config.group): config for config in configs}
    for size, condition in product(grid.sizes, grid.conditions):
        if not (leader := grid.leader(condition, size)):
            continue
        rivals = grid.rivals(condition, size)
        fastest = rivals.pop(leader)
        for name, group in rivals.items():
            if cause := find_cause(summaries[id(fastest)], summaries[id(group)]):
                share = f"{throughput(group) / throughput(fastest):.0%}"
                yield name_size(size, grid.sizes), condition, name, share, str(cause)
