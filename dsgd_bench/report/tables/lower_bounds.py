"""Table of time per step versus its lower bound, on links of known bandwidth."""

from collections.abc import Callable, Sequence
from typing import Any

from dsgd_bench.algorithms.bounds import FORMULA_LEGEND
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import Metric, RunMetrics, per_step
from dsgd_bench.analysis.stats.medians import ratio_of_medians
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables.numbers import NONE, TIMES, number, percent
from dsgd_bench.report.tables.results import Column, Table

TITLE = "Time per step vs. its lower bound"
NOTES = (
    f"{FORMULA_LEGEND}.",
    "lower bound: the time per step if only compute and the links took time; for"
    " asynchronous algorithms, n divided by the total gradients per second.",
    "raw MPI: the lower bound at the bandwidth that raw MPI calls achieved for the same"
    " communication pattern just before the run (dsgd-bench bench links).",
    "NIC bytes: the payload counted by the network interfaces, divided by the bytes"
    " that the ranks sent.",
    "throughput: gradients per second, relative to the same configuration on"
    " homogeneous links.",
)
"""Explanatory notes printed below the table."""


def lines(studies: Sequence[Study]) -> list[ConfigSummary]:
    """Return configurations with a lower bound, sorted by links and compute time."""
    found = [line for study in studies for line in study.lines if bound(line)]
    return sorted(found, key=_condition)


def condition(line: ConfigSummary) -> str:
    """Return a label for a configuration's links, compute time and any slowdown."""
    row = line.group.first
    words = [row.limits.links, f"t = {number(1e3 * _compute(line))} ms"]
    return ", ".join(
        words if row.trial.slowdown == "none" else [*words, row.trial.slowdown]
    )


def bound(line: ConfigSummary) -> float | None:
    """Return the lower bound on the time per step in seconds, or None if unknown."""
    found = line.group.first.limits.bound
    return found.seconds if found else None


def kept(line: ConfigSummary, among: Sequence[ConfigSummary]) -> float | None:
    """Return the throughput relative to the same configuration on uniform links.

    Return None if `line` itself has uniform links, or has no counterpart in `among`.
    """
    row = line.group.first
    if not _uneven(row):
        return None
    for other in among:
        first = other.group.first
        if not _uneven(first) and _point(other) == _point(line):
            theirs = other.group.values(per_step)
            found = ratio_of_medians(theirs, line.group.values(per_step))
            return found.value if found else None
    return None


def table(studies: Sequence[Study]) -> Table | None:
    """Return the table for all studies; None if no configuration has a lower bound."""
    rows = lines(studies)
    if not rows:
        return None
    columns = [
        Column("links and compute", "", condition, left=True),
        Column("algorithm", "", lambda line: line.algorithm, left=True),
        Column("lower bound", "formula", _formula, left=True),
        Column("lower bound", "ms", lambda line: _milliseconds(bound(line))),
        Column("step", "ms", _median(per_step, _milliseconds)),
        Column(
            "step", f"{TIMES} bound", _median(lambda row: row.ratio_to_bound, number)
        ),
        Column(
            "step",
            f"{TIMES} raw MPI",
            _median(lambda row: row.ratio_to_raw_mpi, number),
        ),
        Column("throughput", "%", lambda line: percent(kept(line, rows))),
        Column(
            "NIC bytes",
            f"{TIMES} sent",
            _median(lambda row: row.traffic.nic_ratio, number),
        ),
    ]
    columns = [
        column
        for column in columns
        if column.left or any(column.cell(line) != NONE for line in rows)
    ]
    cells = tuple(tuple(column.cell(line) for column in columns) for line in rows)
    conditions = [condition(line) for line in rows]
    rules = tuple(i for i in range(1, len(rows)) if conditions[i] != conditions[i - 1])
    return Table(tuple(columns), cells, rules)


def _condition(line: ConfigSummary) -> tuple[object, ...]:
    row = line.group.first
    return _uneven(row), row.limits.links, -_compute(line), row.trial.slow_factor or 0.0


def _uneven(row: RunMetrics) -> bool:
    """Return whether links are heterogeneous, in which case their label lists hosts."""
    return "," in row.limits.links


def _compute(line: ConfigSummary) -> float:
    return float(line.group.first.trial.factors.get("compute.seconds", 0.0))


def _point(line: ConfigSummary) -> dict[str, Any]:
    factors = dict(line.group.first.trial.factors)
    factors.pop("links", None)
    return factors


def _formula(line: ConfigSummary) -> str:
    found = line.group.first.limits.bound
    return found.formula if found else NONE


def _milliseconds(seconds: float | None) -> str:
    return NONE if seconds is None else number(1e3 * seconds)


def _median(
    of: Metric, say: Callable[[float | None], str]
) -> Callable[[ConfigSummary], str]:
    return lambda line: say(line.group.median(of))
