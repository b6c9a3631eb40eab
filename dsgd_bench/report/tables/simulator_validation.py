"""Simulator validation table: simulated versus measured results."""

import csv
import io
from collections.abc import Sequence

from dsgd_bench.analysis import simulator_validation
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.simulator_validation import ValidationPair
from dsgd_bench.io.escape import cell
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables.numbers import NONE, estimated, number
from dsgd_bench.report.tables.results import Column, Table, staleness

TITLE = "Simulated vs. measured"
NOTES = (
    "error: relative error of the simulated time per epoch, simulated / measured - 1.",
    "KS distance: the Kolmogorov-Smirnov distance between the measured and simulated"
    " staleness distributions, from 0 (identical) to 1.",
)
"""Explanatory notes printed below the table."""
STEADY = (
    "with constant gradient times, simulated ranks run in lockstep and staleness can be"
    " far off: set compute.distribution and compute.variation."
)
"""Additional note for staleness that was simulated with constant gradient times."""


def pairs(studies: Sequence[Study]) -> list[ValidationPair]:
    """Return the configurations that were both measured and simulated."""
    return simulator_validation.match_pairs(
        (study.folder.resolve(), line) for study in studies for line in study.lines
    )


def table(studies: Sequence[Study]) -> Table | None:
    """Return the table for all studies; None if there is no measured/simulated pair."""
    found = pairs(studies)
    if not found:
        return None
    columns = [
        Column("algorithm", "", lambda pair: pair.measured.algorithm, left=True),
        Column("slowdown", "", _slowdown, left=True),
        Column("measured epoch", "s", lambda pair: _epoch(pair.measured)),
        Column("simulated epoch", "s", lambda pair: _epoch(pair.simulated)),
        Column("error", "%", lambda pair: _percent(pair.error, "+.1f")),
        Column("measured staleness", "mean/max", lambda p: staleness(p.measured)),
        Column(
            "simulated staleness", "mean/max", lambda pair: staleness(pair.simulated)
        ),
        Column("KS distance", "0 to 1", lambda pair: number(pair.distance)),
    ]
    if any(pair.case for pair in found):
        columns.insert(0, Column("case", "", lambda pair: pair.case, left=True))
    cells = tuple(tuple(column.cell(pair) for column in columns) for pair in found)
    blocks = [(pair.case, _slowdown(pair)) for pair in found]
    rules = tuple(i for i in range(1, len(found)) if blocks[i] != blocks[i - 1])
    return Table(tuple(columns), cells, rules)


def notes(studies: Sequence[Study]) -> list[str]:
    """Return a summary of the median and worst error, and the explanatory notes."""
    found = pairs(studies)
    off = simulator_validation.summarize_errors(found)
    how = [*NOTES, *([STEADY] if any(map(_steady, found)) else [])]
    if off is None:
        return how
    worst = off.pair
    words = (worst.case, worst.measured.algorithm, _slowdown(worst))
    named = ", ".join(word for word in words if word not in ("", "none"))
    return [
        f"error in time per epoch over {off.count} configurations: median"
        f" {_percent(off.median)} %, worst {_percent(off.worst)} % ({named}).",
        *how,
    ]


def comma_separated(studies: Sequence[Study]) -> str:
    """Return CSV text with one row per pair and units in the headers."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(
        ["case", "algorithm", "slowdown", "ranks"]
        + [f"{side}_time_per_epoch [s]" for side in ("measured", "simulated")]
        + ["error [1]"]
        + [f"{side}_staleness_mean [count]" for side in ("measured", "simulated")]
        + ["staleness_distance [1]"]
    )
    for pair in pairs(studies):
        sides = (pair.measured.group, pair.simulated.group)
        first = pair.measured.group.first.trial
        labels = [pair.case, pair.measured.algorithm, first.slowdown, first.ranks]
        writer.writerow(
            [*map(cell, labels)]
            + [side.median(lambda row: row.times.per_epoch) for side in sides]
            + [pair.error]
            + [side.median(lambda row: row.staleness.mean) for side in sides]
            + [pair.distance]
        )
    return text.getvalue()


def _steady(pair: ValidationPair) -> bool:
    factors = pair.simulated.group.first.trial.factors
    kind = factors.get("compute.mode"), factors.get("compute.distribution")
    return pair.distance is not None and kind == ("emulated", "constant")


def _slowdown(pair: ValidationPair) -> str:
    return pair.measured.group.first.trial.slowdown


def _epoch(line: ConfigSummary) -> str:
    return estimated(line.group.time_per_epoch)


def _percent(share: float | None, form: str = ".1f") -> str:
    return NONE if share is None else f"{100.0 * share:{form}}"
