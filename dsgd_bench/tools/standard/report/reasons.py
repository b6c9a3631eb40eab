"""The reasons for a ranking: differences in throughput and in the samples needed."""

from collections.abc import Iterator
from math import isfinite

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.analysis.metrics.gpu_path import MAX_MINOR_STAGING
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer.verdict_reason import MIN_RATIO, find_cause
from dsgd_bench.report.tables.numbers import format_number, format_percent
from dsgd_bench.tools.standard.advice.deployment import AS_MEASURED
from dsgd_bench.tools.standard.advice.grid import GridEntry, ResultGrid
from dsgd_bench.tools.standard.advice.ranking import MIN_LEAD, Standing
from dsgd_bench.tools.standard.report.gpu_paths import find_staging_fraction
from dsgd_bench.tools.standard.report.names import name_row, name_subject

MIN_COMMUNICATION_SHARE = 0.1
"""Fraction of the time from which communication explains a defeat by one node."""

COMPUTE_BOUND_SHARE = 0.95
"""Fraction of the time in gradients from which no algorithm can gain much."""


def explain_advice(standing: Standing, grid: ResultGrid) -> str:
    """Return why the rival is behind, and what accumulation gains all-reduce."""
    if not standing.leaders:
        return ""
    winner, rival, sentences = standing.leaders[0], standing.rival, []
    situation, size = standing.situation, standing.situation.size
    plain = grid.fixed_batch_cells(situation).get(BASELINE)
    ideal_rate = size.ranks * grid.rank_throughput(size)
    is_compute_bound = plain and plain.rate >= COMPUTE_BOUND_SHARE * ideal_rate > 0
    if winner.row == BASELINE and is_compute_bound:
        sentences.append(
            "Communication takes almost none of all-reduce's step, so there is little"
            " to gain."
        )
    elif winner.row == BASELINE and winner.deployment.remedy:
        sentences.append(
            "Without the remedy, every step waits for the slowest rank or link."
        )
    if rival and (gap := explain_gap(winner, rival)):
        sentences.append(f"{name_subject(rival)} {gap}.")

    best = standing.baseline
    if best and best.deployment == AS_MEASURED and plain and plain.is_ranked:
        ratio = plain.cost.value / best.cost.value
        has_own_row = best.target.present_batch
        if best.accumulation > 1 and ratio >= MIN_RATIO and not has_own_row:
            width = " and 16 bits" if best.form.is_halved else ""
            sentences.append(
                f"Without gradient accumulation{width}, all-reduce would take"
                f" {format_number(ratio)} times as long as in the table."
            )

    fastest = standing.ranked[0]
    is_preferred = fastest is not winner and fastest is not standing.withheld
    if is_preferred and not (winner.row == BASELINE or winner.is_alone):
        sentences.append(
            f"{name_subject(fastest)} is about as fast as {name_row(winner.row)}, but"
            " slower with a slow rank."
        )
    return " ".join([*sentences, *_explain_staging(standing, grid)])


def _explain_staging(standing: Standing, grid: ResultGrid) -> Iterator[str]:
    """Yield a sentence on the rows whose steps are slowed by staging."""
    staged = []
    for row, entry in grid.fixed_batch_cells(standing.situation).items():
        fraction = find_staging_fraction(entry) or 0.0
        if fraction > MAX_MINOR_STAGING:
            staged.append(f"{name_row(row)} ({format_percent(fraction)} %)")
    if staged:
        yield (
            "Without accumulation, staging between GPU and host takes over a tenth of"
            f" a step of {join_names(staged)}."
        )


def explain_gap(winner: GridEntry, other: GridEntry) -> str:
    """Return a verb phrase on how `other` differs in throughput and in samples."""
    speed = other.rate / winner.rate
    pace = ""
    if speed >= MIN_LEAD:
        pace = f"processes {format_number(speed)} times as many samples per second"
    elif speed * MIN_LEAD <= 1.0:
        pace = _explain_slowness(winner, other)
    if not (winner.factor and other.factor and isfinite(other.factor.high)):
        return pace
    value, low, high = (each / winner.factor.value for each in other.factor)
    ends = f"{low:.1f}", f"{high:.1f}"
    if not other.is_estimate and ends[0] != ends[1]:
        need = f"needs {' to '.join(ends)} times the samples"
    elif value >= MIN_LEAD:
        need = f"needs {format_number(value)} times the samples"
        need += _explain_extra_samples(winner, other)
    elif value * MIN_LEAD <= 1.0:
        need = f"needs {format_percent(1.0 - value)} % fewer samples"
    else:
        return pace
    conjunction = "and" if (speed < 1.0) == (value > 1.0) else "but"
    return f"{pace} {conjunction} {need}" if pace else need


def _explain_slowness(winner: GridEntry, other: GridEntry) -> str:
    # The time shares of a derived entry are those of a trial with another accumulation.
    first, second = (
        None if x.is_alone or x.is_derived else x.config for x in (winner, other)
    )
    if first and second:
        if cause := find_cause(first, second):
            return str(cause)
    elif second:
        shares = second.group.shares
        share = shares.get("waiting", 0.0) + shares.get("transfer", 0.0)
        if share >= MIN_COMMUNICATION_SHARE:
            return (
                f"spent {format_percent(share)} % of the time waiting and transferring"
            )
    share_text = format_percent(other.rate / winner.rate)
    return f"processes {share_text} % as many samples per second"


def _explain_extra_samples(winner: GridEntry, other: GridEntry) -> str:
    """Return a phrase with the cause, if there is only one; version 1 knows none."""
    is_exact = other.row == BASELINE or other.is_alone
    if is_exact and other.global_batch > winner.global_batch:
        return " because of its larger batch"
    if not is_exact and 0 < other.global_batch <= winner.global_batch:
        return " because its workers' models lag or differ"
    return ""
