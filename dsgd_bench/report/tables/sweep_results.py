"""The table that opens a sweep's report: winner, margin and cause by condition."""

from collections.abc import Sequence
from math import inf

from dsgd_bench.analysis.winners import median_seconds, speedup_bound
from dsgd_bench.io.phrases import join_first
from dsgd_bench.report.answer.verdict import (
    NO_WINNER,
    TO_TARGET,
    Certainty,
    Verdict,
    no_winner_reason,
    paired_speedup,
)
from dsgd_bench.report.answer.verdict_reason import find_cause
from dsgd_bench.report.conditions import count_config_nodes
from dsgd_bench.report.tables.numbers import MISSING, TIMES, format_number
from dsgd_bench.report.tables.table import ReportColumn, TableSection, tabulate

DOUBT_MARK = " (!)"
"""Suffix of a winner that a caveat says not to rely on."""


def build_section(verdicts: Sequence[Verdict]) -> TableSection:
    """Return one row per condition."""
    any_target = any(verdict.measure == TO_TARGET for verdict in verdicts)
    time = "time [s]" if any_target else "epoch [s]"
    columns = [ReportColumn("nodes", "", _nodes_cell)]
    if len(set(map(_ranks_cell, verdicts))) > 1:
        columns.append(ReportColumn("ranks", "", _ranks_cell))
    if any(map(_condition_cell, verdicts)):
        columns.append(ReportColumn("condition", "", _condition_cell, left=True))
    columns += [
        ReportColumn("winner", "", _winner_cell, left=True),
        ReportColumn(time, "", lambda verdict: format_number(verdict.seconds)),
        ReportColumn("margin", "", _margin_cell),
        ReportColumn("runner-up", "", _runner_up_cell, left=True),
        ReportColumn("cause", "", _cause_cell, left=True, wide=True),
    ]
    table = tabulate(columns, verdicts)

    measures = " or ".join(dict.fromkeys(verdict.measure for verdict in verdicts))
    notes = [
        f"margin: the runner-up's {measures} divided by the winner's.",
        "cause: the main reason why the runner-up took longer.",
    ]
    if any("?" in _margin_cell(verdict) for verdict in verdicts):
        notes.append("?: the lead is not statistically significant.")
    if any(verdict.doubts for verdict in verdicts):
        notes.append(f"{DOUBT_MARK.strip()}: a caveat below puts it in doubt.")
    return TableSection("", table, notes)


def _nodes_cell(verdict: Verdict) -> str:
    return str(count_config_nodes(verdict.configs) or MISSING)


def _ranks_cell(verdict: Verdict) -> str:
    return str(verdict.configs[0].group.first.trial.ranks)


def _condition_cell(verdict: Verdict) -> str:
    """Return the condition without the ranks, which have their own column."""
    ranks = f"{_ranks_cell(verdict)} ranks"
    return ", ".join(part for part in verdict.condition.split(", ") if part != ranks)


def _winner_cell(verdict: Verdict) -> str:
    name = verdict.winner.algorithm if verdict.winner else "none"
    return name + DOUBT_MARK * bool(verdict.doubts)


def _runner_up_cell(verdict: Verdict) -> str:
    others = verdict.tied or verdict.behind[:1]
    return join_first([other.algorithm for other in others], 1, last=" ") or MISSING


def _margin_cell(verdict: Verdict) -> str:
    """Return "1.19 x", a lower bound if the runner-up missed the target, or "tie"."""
    if verdict.tied:
        return "tie"
    if verdict.winner is None or not verdict.behind:
        return MISSING
    runner_up, mark = (
        verdict.behind[0],
        "?" * (verdict.certainty is not Certainty.SIGNIFICANT),
    )
    if median_seconds(runner_up) < inf:
        ratio = paired_speedup(verdict.winner, runner_up)
        return f"{format_number(ratio)} {TIMES}{mark}"
    bound = speedup_bound(verdict.winner, runner_up)
    return f"> {format_number(bound)} {TIMES}{mark}" if bound else MISSING


def _cause_cell(verdict: Verdict) -> str:
    if verdict.winner is None:
        reason = no_winner_reason(verdict.configs).partition(NO_WINNER)[0]
        return reason[:1].lower() + reason[1:]
    if not verdict.runner_up_lost:
        return (
            "too close to tell apart" if verdict.tied else "no other result to compare"
        )
    runner_up = verdict.behind[0]
    cause = find_cause(verdict.winner, runner_up)
    if median_seconds(runner_up) < inf:
        return str(cause or "no single cause")
    missed = ["missed the target"] * (verdict.measure == TO_TARGET)
    return "; ".join([*missed, *[str(cause)] * bool(cause)]) or "has failed runs"
