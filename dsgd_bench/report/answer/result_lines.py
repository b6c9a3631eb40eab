"""A condition's result in words: as a line of the answer, and as a sentence."""

import textwrap
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from math import log

from dsgd_bench.analysis.decision.result import Basis, Outcome, Remedy, Result
from dsgd_bench.io.alignment import GAP, align_row
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.verdict import no_winner_reason
from dsgd_bench.report.tables.numbers import MISSING, format_number
from dsgd_bench.report.tables.table import ReportColumn, ReportTable
from dsgd_bench.spec.tuning import TOLERANCE

LEADER_WORDS = {Outcome.WIN: "wins", Outcome.AHEAD: "ahead", Outcome.UNOPPOSED: "alone"}

REMEDY_WORDS = {
    Remedy.CONFIRM: "needs --confirm",
    Remedy.ESTIMATE: "needs --estimate",
    Remedy.REPEATS: "needs {} repeats",
}

MIN_HEADING_COLUMNS = 20


def name_baseline(columns: Sequence[Column]) -> str:
    """Return "best all-reduce" if all suitable forms ran, or else a weaker name."""
    is_best = all(column.verdict.has_best_all_reduce for column in columns)
    return f"{'best' if is_best else 'fastest'} all-reduce"


def word_outcome(result: Result) -> str:
    """Return "AD-PSGD wins" or "too close to call"."""
    if result.leader is None:
        low, high = result.interval or (1.0, 1.0)
        is_small = abs(log(result.speedup or 1.0)) < log(1 + TOLERANCE)
        if result.outcome is Outcome.TOO_CLOSE and is_small and not low <= 1 <= high:
            return f"under {100 * TOLERANCE:g} % apart"
        return result.outcome.value
    is_baseline = result.is_over_all_reduce and not result.rival_leads
    name = "all-reduce" if is_baseline else result.leader.name
    return f"{name} {LEADER_WORDS[result.outcome]}"


def format_speedup(result: Result) -> str:
    """Return "1.30 (1.17 to 1.45)", "> 2.00", or ``""`` if there is none."""
    if result.speedup is None:
        return ""
    text = format_ratio(result.speedup)
    if result.is_bound:
        return f"{'>' if result.speedup > 1 else '<'} {text}"
    if result.interval:
        text += f" ({' to '.join(map(format_ratio, result.interval))})"
    return text


def format_ratio(ratio: float) -> str:
    """Return a ratio near 1 with two decimals, and any other with three digits."""
    return f"{ratio:.2f}" if 0.1 <= ratio < 1 else format_number(ratio)


def word_basis(result: Result) -> str:
    """Return "one run", "6 new seeds" or "32 simulated seeds"."""
    return "one run" if result.seeds == 1 else f"{result.seeds} {result.basis.value}"


def build_table(
    columns: Sequence[Column], marks: Mapping[tuple[int, int], str]
) -> ReportTable:
    """Return one line per column; `marks` has footnotes by line and cell."""
    results = [column.verdict.result for column in columns]
    timed = [result for result in results if result.speedup]
    bases = [word_basis(result) for result in timed]
    usual = max(bases, key=lambda x: (len(x), bases.count(x)), default="")
    has_sizes = len({column.size for column in columns}) > 1
    is_one_condition = has_sizes and len({x.condition for x in columns}) == 1

    lines = []
    for index, (column, result) in enumerate(zip(columns, results, strict=True)):
        size = pluralize(column.size, column.unit)
        place = ", ".join(filter(None, (column.phrase, size if has_sizes else "")))
        speedup = format_speedup(result)
        if speedup and result.baseline and not result.is_over_all_reduce:
            speedup += f" over {result.baseline.name}"
        if speedup and word_basis(result) != usual:
            speedup += f" in {word_basis(result)}"
        remedy = REMEDY_WORDS[result.remedy] if result.remedy else ""
        cells = (
            size if is_one_condition else place or size,
            word_outcome(result),
            result.rival.name if result.rival else MISSING,
            ", ".join(filter(None, (speedup, remedy.format(result.repeats))))
            or MISSING,
        )
        lines.append(tuple(x + marks.get((index, i), "") for i, x in enumerate(cells)))

    speedup = "speedup"
    if any(result.is_over_all_reduce for result in results):
        speedup += f" over {name_baseline(columns)}"
    if any(result.interval for result in timed):
        speedup += " (95 %)"
    condition = columns[0].phrase if is_one_condition else ""
    corner = ", ".join(filter(None, (condition, usual)))
    names = corner, "result", "best rival", speedup
    header = tuple(ReportColumn(name, "", str, left=True) for name in names)
    return ReportTable(header, tuple(lines))


def render_text(table: ReportTable, width: int) -> list[str]:
    """Return the lines of `build_table`, with headings and long cells wrapped."""
    names = [printable(column.name) for column in table.columns]
    cells = [list(map(printable, row)) for row in table.cells]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    for index, name in enumerate(names):
        widths[index] = max(widths[index], min(len(name), MIN_HEADING_COLUMNS))
    for _ in range(sum(widths) + len(GAP) * (len(widths) - 1) - width):
        is_spare = widths[-1] > MIN_HEADING_COLUMNS  # a speedup's remarks wrap best
        widths[-1 if is_spare else widths.index(max(widths))] -= 1

    lines = []
    for row in names, *cells:
        parts = [_wrap(text, max(x, 1)) for text, x in zip(row, widths, strict=True)]
        if row is names:  # headings end on one line
            height = max(map(len, parts))
            parts = [[""] * (height - len(part)) + part for part in parts]
        for line in zip_longest(*parts, fillvalue=""):
            lines.append(align_row(line, widths, [True] * len(line)))
    return lines


def _wrap(text: str, width: int) -> list[str]:
    return textwrap.wrap(text, width, break_on_hyphens=False)


def describe_result(column: Column) -> str:
    """Return a column's result as a sentence."""
    verdict, result = column.verdict, column.verdict.result
    text = word_outcome(result)
    if result.outcome is Outcome.NO_WINNER:
        reason = no_winner_reason(verdict, for_readers=True)
        text = reason[0].lower() + reason[1:].removesuffix(".")
    elif result.rival and result.baseline and result.speedup:
        baseline = f"the {name_baseline([column])}"
        text += (
            f"; in {word_basis(result)}, {result.rival.name} is"
            f" {format_speedup(result)} times as fast as"
            f" {baseline if result.is_over_all_reduce else result.baseline.name}"
        )
    if verdict.doubts and result.basis is not Basis.SIMULATED_SEEDS:
        text += f"; do not rely on this, because {join_names(verdict.doubts)}"
    return f"{column.place}: {text}."
