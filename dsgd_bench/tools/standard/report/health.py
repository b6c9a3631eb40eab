"""The line on the machine's health: all-reduce's bandwidth, and damaged exchanges."""

from collections.abc import Mapping, Sequence
from statistics import median

from dsgd_bench.analysis.diagnosis.bus_bandwidth import (
    find_slow_mpi,
    measure_bus_bandwidth,
)
from dsgd_bench.analysis.diagnosis.detection import group_by_size
from dsgd_bench.analysis.diagnosis.findings import Diagnosis
from dsgd_bench.analysis.diagnosis.rings import read_rates
from dsgd_bench.analysis.diagnosis.studies import check_declared_rates
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.standard.marker_damage import NOT_FINITE
from dsgd_bench.analysis.unlike_jobs import find_slower_jobs
from dsgd_bench.plugins.loader import is_pinned
from dsgd_bench.report.conditions import name_size
from dsgd_bench.report.tables.numbers import format_percent, format_si
from dsgd_bench.tools.standard.advice.grid import ResultGrid
from dsgd_bench.tools.standard.hours.prediction import DAMAGED, UNCOVERED
from dsgd_bench.tools.standard.report.places import name_condition

MIN_BUS_FRACTION = 0.5
"""Bus bandwidth, relative to the link rate, below which the all-reduce is slow."""

POOR = "poor"


def describe_damage(grid: ResultGrid) -> str:
    """Return a clause on the first damaged exchange and their number, or ``""``."""
    damaged = [
        (situation, entry, run.marked.reason)
        for situation in grid.situations
        for entry in grid.entries.get(situation, ())
        for run in entry.all_runs
        if run.marked and run.marked.status == DAMAGED
    ]
    if not damaged:
        return ""
    (condition, size), entry, reason = damaged[0]
    count = f"{len(damaged)} trials, first" if len(damaged) > 1 else "a trial"
    return (
        f"data was damaged in {count} of {entry.form.title} on"
        f" {name_size(size, grid.sizes)} {name_condition(condition)}: {reason}"
    )


def is_machine_faulty(runs: Sequence[RunMetrics]) -> bool:
    """Return whether a built-in algorithm had a damaged transfer on real ranks.

    A real workload can also overflow by itself.
    """
    return any(
        run.fabric != "virtual" and not is_pinned(run.trial.algorithm)
        for run in runs
        if run.marked and run.marked.status == DAMAGED
        if run.trial.factors.get("problem.kind") == "message"
        or NOT_FINITE not in run.marked.reason
    )


def describe_health(
    runs: Sequence[RunMetrics], grid: ResultGrid, diagnoses: Mapping[JobSize, Diagnosis]
) -> str:
    """Return the line, for the largest size at which an all-reduce was timed."""
    if damage := describe_damage(grid):
        return (
            f"Health: {'FAULTY' if is_machine_faulty(runs) else 'unknown'}; {damage}."
        )
    is_uneven = any(diagnosis.findings for diagnosis in diagnoses.values())
    grade, bandwidth = "", "no all-reduce was timed"
    shortfalls = []
    for size, own in group_by_size(runs).items():
        shortfalls += check_declared_rates(own)
        link = _find_link_rate(own, size, diagnoses.get(size, Diagnosis()))
        if link and (bus := measure_bus_bandwidth(own)):
            grade = _grade(own, size, bus / link)
            bandwidth = f"all-reduce reaches {format_si(bus, 'bit/s')}"
            if size.nodes > 1 or own[0].fabric == "virtual":
                bandwidth += f" ({format_percent(bus / link)} % of the link rate)"
    if is_uneven:
        grade = "uneven"
    elif find_slower_jobs(runs):
        grade = "uneven between jobs"
    elif find_slow_mpi(runs):
        grade = f"{POOR}, because MPI has a slower network than NCCL"
    elif shortfalls:
        worst = max(shortfalls, key=lambda finding: finding.factor)
        rates = worst.measured, worst.measured * worst.factor
        measured, declared = (format_si(rate, "bit/s") for rate in rates)
        grade = f"{POOR}, because a link carries {measured} of the declared {declared}"
    elif grade == POOR:
        bandwidth += ", so check the links and MPI's tuning"
    is_checked = any(run.marked and run.marked.status != UNCOVERED for run in runs)
    text = f"Health: {'; '.join(filter(None, (grade, bandwidth)))}."
    return f"{text} No checked transfer was corrupted." if is_checked else text


def _grade(runs: Sequence[RunMetrics], size: JobSize, bus_fraction: float) -> str:
    if runs[0].fabric == "virtual":
        return "simulated"
    if size.nodes <= 1:
        return "no network was tested"
    if bus_fraction >= MIN_BUS_FRACTION:
        return "good"
    if 2 * sum(run.times.disturbance is not None for run in runs) >= len(runs):
        return "unknown, because the machine was disturbed"
    return POOR


def _find_link_rate(
    runs: Sequence[RunMetrics], size: JobSize, diagnosis: Diagnosis
) -> float:
    """Return the bit/s of a node's link, or between the ranks of a single node."""
    if size.nodes > 1:
        return diagnosis.link_rate
    if runs[0].fabric == "virtual":
        return float(runs[0].trial.factors.get("network.intra_node.bandwidth", 0.0))
    rates = [rate for run in runs for _, rate in read_rates(run)]
    return median(rates) if rates else 0.0
