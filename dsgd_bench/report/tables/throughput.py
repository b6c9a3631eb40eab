"""Table of a sweep over the size of a job: throughput and scaling efficiency."""

from collections.abc import Mapping, Sequence

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.size_sweeps import find_size_sweeps
from dsgd_bench.report.answer.no_winner import INITIAL_PHASE
from dsgd_bench.report.conditions import format_nodes, format_ranks
from dsgd_bench.report.tables.numbers import MISSING, format_number, format_percent
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection

TITLE = "Throughput in samples/s, and scaling efficiency"

NOTE = (
    "The efficiency compares each algorithm with linear scaling from its smallest size;"
    " it can exceed 100 % because a straggler or a server weighs less in a larger job."
)

Size = tuple[int, str]
"""A number of nodes or of ranks, and its unit."""


def build_section(configs: Sequence[ConfigSummary]) -> TableSection | None:
    """Return one row per condition and algorithm; None if there is only one size."""
    sweeps = find_size_sweeps(configs)
    if not sweeps:
        return None
    sizes: list[Size] = sorted(
        {(size, sweep.unit) for sweep in sweeps for size in sweep.sizes}
    )
    labeled = any(sweep.condition for sweep in sweeps)
    columns = [
        *[ReportColumn("condition", "", str, left=True)] * labeled,
        ReportColumn("algorithm", "", str, left=True),
        *(
            ReportColumn(
                format_nodes(n) if unit == "nodes" else format_ranks(n), "", str
            )
            for n, unit in sizes
        ),
    ]
    cells = []
    for sweep in sweeps:
        series: dict[str, dict[int, ConfigSummary]] = {}
        for size, config in sweep.points:
            if _samples_per_second(config):
                name = config.algorithm + " (control)" * config.is_control
                series.setdefault(name, {})[size] = config
        for name, by_size in series.items():
            rates = (
                _cell(by_size, n) if u == sweep.unit else MISSING for n, u in sizes
            )
            cells.append((*[sweep.name] * labeled, name, *rates))
    starts = [i for i in range(1, len(cells)) if cells[i][0] != cells[i - 1][0]]
    table = ReportTable(tuple(columns), tuple(cells), tuple(starts * labeled))
    marked = any(config.unfinished_phase for s in sweeps for _, config in s.points)
    mark = f"*: the algorithm was still in {INITIAL_PHASE}."
    return TableSection(TITLE, table, [NOTE, *[mark] * marked])


def _cell(by_size: Mapping[int, ConfigSummary], size: int) -> str:
    """Return "1520 (95 %)"; the smallest size has no efficiency."""
    if size not in by_size:
        return MISSING
    rate, first = _samples_per_second(by_size[size]), min(by_size)
    text = format_number(rate) + "*" * bool(by_size[size].unfinished_phase)
    efficiency = rate / size / (_samples_per_second(by_size[first]) / first)
    return text if size == first else f"{text} ({format_percent(efficiency)} %)"


def _samples_per_second(config: ConfigSummary) -> float:
    return config.group.median(lambda run: run.times.samples_per_second) or 0.0
