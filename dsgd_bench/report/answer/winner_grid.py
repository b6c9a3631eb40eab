"""The grid that opens a sweep's answer: the best choice at each size and condition."""

from collections.abc import Callable, Sequence

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.decision.result import Outcome
from dsgd_bench.analysis.display_names import NO_SLOWDOWN
from dsgd_bench.io.phrases import inflect, join_names
from dsgd_bench.report.answer import main_table, names
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.tables.numbers import MISSING, TIMES
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection

UNDECIDED = "?"


def is_sweep(columns: Sequence[Column]) -> bool:
    """Return whether all columns are those of a sweep that trains to a target."""
    return all("protocol" in x.trial.factors and x.trial.target for x in columns)


def has_grid(columns: Sequence[Column]) -> bool:
    """Return whether a sweep has several numbers of nodes, or is that for GPUs."""
    if len(columns) < 2 or not is_sweep(columns):
        return False
    if len({x.trial.nodes for x in columns}) > 1 and columns[0].trial.ranks > 1:
        has_large = {
            x.size for x in columns if labels.PARAMETERS_KEY in x.trial.factors
        }
        if len(has_large) != 1:  # else only one size says anything about the network
            return True
    return main_table.has_best_forms_only(columns)


def tabulate(
    columns: Sequence[Column], format_cell: Callable[[Column], str]
) -> ReportTable:
    """Return a table with a line for each size, and a column for each condition."""
    phrases = {column.condition: column.phrase for column in columns}
    header = [ReportColumn(f"{columns[0].unit}s", "", str, left=True)]
    header += [ReportColumn(x or "result", "", str) for x in phrases.values()]
    cells = {(x.size, x.condition): format_cell(x) for x in columns}
    lines = []
    for size in sorted({column.size for column in columns}):
        lines.append((str(size), *(cells.get((size, x), MISSING) for x in phrases)))
    return ReportTable(tuple(header), tuple(lines))


def build_section(columns: Sequence[Column]) -> TableSection:
    """Return each cell's advised algorithm, with its speedups."""
    table = tabulate(columns, _format_choice)
    cells = " ".join(cell for line in table.cells for cell in line)
    notes = [
        f"A rival is compared with the {names.name_baseline(columns)}, and all-reduce"
        " with its best rival. Unlike plain DDP, each may send 16 bits and accumulate"
        " gradients, and all-reduce may give slow ranks less work."
    ]
    if UNDECIDED in cells:
        notes.append(f"{UNDECIDED} marks an undecided lead.")
    if any(x.verdict.result.outcome is Outcome.TOO_CLOSE for x in columns):
        notes.append(
            "Parentheses mean that neither side wins, nor could a rival gain much."
        )
    if any(column.has_slow_node and column.trial.nodes == 1 for column in columns):
        notes.append("On a single node, only one rank is slow.")
    return TableSection("The algorithm to use, and its speedup", table, notes)


def describe_undisturbed(columns: Sequence[Column]) -> str:
    """Return the advice for all sizes without a slowdown, if each has a firm one."""
    undisturbed = [x for x in columns if x.slowdown == NO_SLOWDOWN and not x.settings]
    sizes: dict[str, list[Column]] = {}
    for column in undisturbed:
        result = column.verdict.result
        if not (result.advised and (result.winner or result.advises_all_reduce)):
            return ""
        sizes.setdefault(main_table.name_algorithm(result.advised), []).append(column)
    clauses = []
    for name, own in sizes.items():
        counts = join_names([str(column.size) for column in own])
        clauses.append(f"{name} on {counts} {inflect(own[0].unit, own[-1].size)}")
    return f"Without a slowdown, use {', and '.join(clauses)}." if clauses else ""


def _format_choice(column: Column) -> str:
    result = column.verdict.result
    advised = result.advised
    if advised is None or result.outcome is Outcome.UNRELIABLE:
        return "no result"
    name = main_table.name_algorithm(advised)
    if result.outcome is Outcome.UNOPPOSED:
        return f"{name} (no rival)"
    lead = result.put_faster_first()
    if result.outcome is Outcome.TOO_CLOSE:
        speedup = result.speedup or 1.0
        return (
            f"{name} ({speedup if advised is result.rival else 1 / speedup:.2f}{TIMES})"
        )
    mark = "" if result.winner else UNDECIDED
    is_ahead = lead.rival and name == main_table.name_algorithm(lead.rival)
    if not (is_ahead and lead.speedup):
        return name + mark
    bound = "\N{GREATER-THAN OR EQUAL TO}" if lead.is_bound else ""
    return f"{name} {bound}{lead.speedup:.2f}{TIMES}{mark}"
