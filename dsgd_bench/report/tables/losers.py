"""Table of why algorithms lost in a sweep, with one row per algorithm and cause."""

from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report.answer.verdict import Verdict, paired_speedup
from dsgd_bench.report.answer.verdict_reason import Cause, find_cause
from dsgd_bench.report.conditions import describe_conditions
from dsgd_bench.report.tables.numbers import MISSING, TIMES, format_number, format_range
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection

TITLE = "Why the other algorithms lost"

CORE_ALGORITHMS = ("adpsgd", "dasgd", "sgp", "odsgd")

MAX_EXPLAINED = 8
"""Number of algorithms above which only the core and the reference are explained."""

COLUMNS = (
    ReportColumn("algorithm", "", str, left=True),
    ReportColumn("conditions", "", str, left=True, wide=True),
    ReportColumn("time / winner's", "", str),
    ReportColumn("cause", "", str, left=True, wide=True),
)


class Defeat(NamedTuple):
    """An algorithm that lost under one condition, and the main cause."""

    winner: ConfigSummary
    loser: ConfigSummary
    cause: Cause
    is_runner_up: bool


def build_section(verdicts: Sequence[Verdict]) -> TableSection | None:
    """Return the causes that the table of winners does not give; None without any."""
    configs = [config for verdict in verdicts for config in verdict.configs]
    is_crowded = len({c.algorithm for c in configs if c.can_win}) > MAX_EXPLAINED
    groups: dict[tuple[bool, str, bool, str], list[Defeat]] = {}
    for defeat in _find_defeats(verdicts):
        loser = defeat.loser
        is_core = loser.group.first.trial.algorithm in CORE_ALGORITHMS
        if is_core or loser.is_reference or not is_crowded:
            missed = median_seconds(loser) == inf
            key = not is_core, loser.algorithm, missed, defeat.cause.template
            groups.setdefault(key, []).append(defeat)
    cells = tuple(
        _row(defeats, configs)
        for _, defeats in sorted(groups.items(), key=lambda item: item[0][:3])
        if not all(defeat.is_runner_up for defeat in defeats)
    )
    return TableSection(TITLE, ReportTable(COLUMNS, cells), ()) if cells else None


def _find_defeats(verdicts: Sequence[Verdict]) -> Iterator[Defeat]:
    for verdict in verdicts:
        for place, loser in enumerate(verdict.behind, len(verdict.tied)):
            if verdict.winner and (cause := find_cause(verdict.winner, loser)):
                yield Defeat(verdict.winner, loser, cause, is_runner_up=place == 0)


def _row(
    defeats: Sequence[Defeat], configs: Sequence[ConfigSummary]
) -> tuple[str, ...]:
    first = defeats[0]
    if median_seconds(first.loser) < inf:
        ratios = [format_number(paired_speedup(d.winner, d.loser)) for d in defeats]
        outcome = f"{format_range(ratios)} {TIMES}"
    else:
        has_target = first.loser.group.first.trial.target
        outcome = "missed target" if has_target else MISSING
    amounts = format_range([defeat.cause.amount for defeat in defeats])
    return (
        first.loser.algorithm,
        describe_conditions((defeat.loser for defeat in defeats), configs),
        outcome,
        first.cause.template.format(amounts),
    )
