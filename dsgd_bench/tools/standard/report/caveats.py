"""The caveats of a benchmark's answer, each as one sentence."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from dsgd_bench.algorithms import BALANCED
from dsgd_bench.analysis.metrics.disturbance import DISTURBED
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.standard.own_model import list_departures
from dsgd_bench.exchanges.collective.batch_shares import GROSS_FACTOR
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.conditions import name_size
from dsgd_bench.tools.standard.advice.grid import ResultGrid
from dsgd_bench.tools.standard.advice.ranking import ONE_RANK, Standing
from dsgd_bench.tools.standard.advice.rows import UNDISTURBED
from dsgd_bench.tools.standard.hours.prediction import DRIFTING, SHORT, UNCOVERED
from dsgd_bench.tools.standard.report import places

MIN_BALANCING_STEPS = 6
"""Balancing acts after two steps, and the throughput omits a third of the steps."""

MIN_STEPS = 3
"""Steps per worker below which the throughput rests on a single step or two."""

UNRANKED = {DRIFTING: "Invalid", SHORT: "No prediction", UNCOVERED: "No prediction"}
"""The words that introduce the reason for a status."""

SHORT_REMEDY = "raise benchmark.config_seconds"


def describe_changes(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Yield any departure from the run rules."""
    if changes := list_departures(runs[0].trial.factors) if runs else None:
        yield f"Not comparable with other results: {', '.join(changes)}."


def describe_undecided(
    standings: Iterable[Standing], grid: ResultGrid
) -> Iterator[str]:
    """Yield a sentence on each cause for having no leader, and where it applies."""
    undecided = defaultdict(list)
    for each in standings:
        if each.obstacle and (each.obstacle != ONE_RANK or len(grid.sizes) == 1):
            undecided[each.obstacle].append(each.situation)
    for obstacle, situations in undecided.items():
        where = places.locate(situations, grid)
        if obstacle == DISTURBED:  # the condition's name would seem to contradict it
            where = where.replace(f"when {UNDISTURBED}", "without a straggler")
        yield f"No leader{where}, because {obstacle}."


def describe_unranked(grid: ResultGrid) -> Iterator[str]:
    """Yield the rows without a rank, with the reason of the first such cell."""
    cells = defaultdict(list)
    for situation in grid.situations:
        for entry in grid.cells(situation).values():
            if entry.status in UNRANKED:
                cells[entry.status, entry.row].append((situation, entry.reason))
    alike: dict[tuple[str, ...], tuple[list[str], str]] = {}
    for (status, row), found in cells.items():
        where, reason = (
            places.locate([situation for situation, _ in found], grid),
            found[0][1],
        )
        reason += f"; {SHORT_REMEDY}" * (status == SHORT)
        key = UNRANKED[status], where, re.sub(r"[\d.]+", "", reason)
        alike.setdefault(key, ([], reason))[0].append(row)
    for (words, where, _), (rows, reason) in alike.items():
        example = f"{rows[0]}, for example: " * (len(rows) > 1)
        yield f"{words}: {join_names(rows)}{where}; {example}{reason}."


def describe_omissions(grid: ResultGrid) -> Iterator[str]:
    """Yield one sentence per cause, with each row's smallest such size."""
    by_cause: dict[str, dict[str, str]] = defaultdict(dict)
    ranked_causes = set()
    for situation, form, reason, _ in grid.omitted:
        if form.row not in grid.fixed_batch_cells(situation):
            cause, detail = reason.cause, reason.detail
            where = name_size(situation.size, grid.sizes)
            by_cause[cause].setdefault(form.row, f"on {where} {detail}")
            if any(entry.row == form.row for entry in grid.list_ranked(situation)):
                ranked_causes.add(cause)
    for cause, details in by_cause.items():
        parts = [f"{name} {text}".split("; ") for name, text in details.items()]
        remarks = dict.fromkeys(remark for each in parts for remark in each[1:])
        listed = "; ".join([*(each[0] for each in parts), *remarks])
        label = "Omitted" if cause == "size" else f"Omitted for {cause}"
        scope = " Times with accumulation are predicted nonetheless."
        yield f"{label}: {listed}.{scope if cause in ranked_causes else ''}"


def describe_lost_repeats(grid: ResultGrid) -> Iterator[str]:
    """Yield the ranked rows of which some trials were omitted or invalid."""
    omitted, invalid = defaultdict(list), defaultdict(list)
    for situation in grid.situations:
        for row, entry in grid.fixed_batch_cells(situation).items():
            if any(each[:2] == (situation, entry.form) for each in grid.omitted):
                omitted[row].append(situation)
            runs = entry.all_runs if entry.is_ranked else ()
            if any(run.marked and run.marked.status == DRIFTING for run in runs):
                invalid[row].append(situation)
    causes = {
        "the links or the memory sufficed for only some trials": omitted,
        "the models drifted apart in some trials": invalid,
    }
    for cause, rows in causes.items():
        if names := [
            f"{row}{places.locate(found, grid)}" for row, found in rows.items()
        ]:
            yield (
                f"Some figures of {'; '.join(names)} rest on fewer repeats, because"
                f" {cause}."
            )


def describe_few_steps(grid: ResultGrid) -> Iterator[str]:
    """Yield the rows whose trials were too short for their throughput."""
    short: dict[str, None] = {}
    is_unbalanced = False
    for entry in (entry for each in grid.entries.values() for entry in each):
        for run in (run for run in entry.runs if run.trial.workers > 1):
            steps = run.times.gradients // run.trial.workers
            if entry.form.kind == BALANCED and steps < MIN_BALANCING_STEPS:
                # A confirming trial has the two steps that a gross straggler needs.
                is_gross = (run.trial.slow_factor or 1.0) > GROSS_FACTOR
                is_unbalanced |= not (is_gross and entry.accumulation > 1)
            if steps < MIN_STEPS:
                short[entry.row] = None
    if is_unbalanced:
        yield (
            f"With one slow rank, all-reduce had fewer than {MIN_BALANCING_STEPS} steps"
            " to balance its work, so it may be underrated."
        )
    if short:
        yield (
            f"Some trials of {join_names(list(short))} had fewer than"
            f" {MIN_STEPS} steps, so their throughput is imprecise."
        )
