"""Flat records of configurations and runs, for CSV files and the Python API."""

import csv
import io
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.metrics.run_record import SPANS, Row
from dsgd_bench.analysis.stats.medians import Estimate, estimate
from dsgd_bench.analysis.summary import Group
from dsgd_bench.io.escape import cell
from dsgd_bench.report.export.metrics import (
    ACCURACY,
    ALL_REDUCE,
    DEFINITION,
    FREE_AVERAGE,
    GAP,
    LOSS,
    MAXIMA,
    MEDIANS,
    RULE,
    RUN,
    TO_TARGET,
    Exported,
)
from dsgd_bench.report.study import Study
from dsgd_bench.trace.variables import FORMER


class Heading(NamedTuple):
    """The name and unit of a record field; text fields have no unit."""

    name: str
    unit: str = ""

    def __str__(self) -> str:
        return f"{self.name} [{self.unit}]" if self.unit else self.name


Record = dict[Heading, Any]
"""One table row, usually a configuration or a run; missing numbers are None."""


def comma_separated(records: Iterable[Record]) -> str:
    """Return CSV text with one row per record and units in the headers.

    Parameters
    ----------
    records : iterable of Record
        Records with identical headings. They are consumed one at a time, because the
        records of thousands of workers may not fit in memory.
    """
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    for place, record in enumerate(records):
        if not place:
            writer.writerow(record)
        writer.writerow(map(cell, record.values()))
    return text.getvalue()


def with_former_columns(record: Record) -> Record:
    """Return a record with its renamed columns repeated under their former names."""
    former = {name: old for old, name in FORMER.items()}
    return record | {
        heading._replace(name=former[heading.name]): value
        for heading, value in record.items()
        if heading.name in former
    }


def named(line: Line) -> Record:
    """Return the fields that identify a configuration: algorithm and slowdown."""
    return {
        Heading("algorithm"): line.algorithm,
        Heading("slowdown"): line.group.first.trial.slowdown,
    }


def points(studies: Sequence[Study]) -> list[Record]:
    """Return one record per configuration, in the order of the results tables."""
    rows = [line.group.first for study in studies for line in study.lines]
    differing = _settings(rows)
    return [
        _point(study, line) | _chosen(line.group.first, differing) | added_columns(line)
        for study in studies
        for line in study.lines
    ]


def target_details(group: Group) -> Record:
    """Return how the time to target of a configuration was obtained.

    The resolution is the coarsest of its runs. Rules that differ between the runs are
    joined by ``+``.
    """
    rules = {row.target.rule for row in group.rows if row.target.rule}
    values = {
        GAP: group.maximum(GAP.of),
        FREE_AVERAGE: group.median_to_target(FREE_AVERAGE.of),
        ALL_REDUCE: group.median(ALL_REDUCE.of),
        RULE: "+".join(sorted(rules)) or None,
        DEFINITION: next(filter(None, map(DEFINITION.of, group.rows)), None),
    }
    return {Heading(each.name, each.unit): value for each, value in values.items()}


def medians(group: Group) -> dict[Exported, float | None]:
    """Return a configuration's `MEDIANS`; in `TO_TARGET`, a miss counts as infinite."""
    return {
        each: (group.median_to_target if each in TO_TARGET else group.median)(each.of)
        for each in MEDIANS
    }


def added_columns(line: Line) -> Record:
    """Return the newer columns, which go last so that released ones do not move."""
    estimates = {
        Heading("time_to_target_bound", "s"): line.group.time_to_target,
        Heading("against_reference_bound", "1"): line.against_reference,
    }
    limits = {name: each.bound if each else None for name, each in estimates.items()}
    return target_details(line.group) | limits


def runs(studies: Sequence[Study]) -> list[Record]:
    """Return one record per run, including crashed runs, grouped by configuration."""
    differing = _settings(row for study in studies for row in study.rows)
    return [
        {
            Heading("study"): study.name,
            Heading("algorithm"): row.trial.label,
            Heading("slowdown"): row.trial.slowdown,
        }
        | {Heading(each.name, each.unit): each.of(row) for each in RUN}
        | {Heading("valid"): row.trial.id in _valid(study)}
        | _chosen(row, differing)
        for study in studies
        for row in study.rows
    ]


def _valid(study: Study) -> set[str]:
    return {trial.trial_id for trial in study.verified if not trial.failed}


def _settings(rows: Iterable[Row]) -> list[str]:
    """Return the settings that differ between rows and have no standard column."""
    differing = labels.differing([row.trial.factors for row in rows], but=())
    return [name for name in differing if "." in name]


def _chosen(row: Row, names: Sequence[str]) -> Record:
    """Return the values of the named settings, with lists converted to text."""
    values: Mapping[str, Any] = row.trial.factors
    found = {name: values.get(name) for name in names}
    return {
        Heading(name): labels.text(value) if isinstance(value, tuple) else value
        for name, value in found.items()
    }


def _point(study: Study, line: Line) -> Record:
    group, row = line.group, line.group.first
    record: Record = {
        Heading("study"): study.name,
        Heading("case"): line.case,
        **named(line),
        Heading("slow_factor", "1"): row.trial.slow_factor,
        Heading("ranks"): row.trial.ranks,
        Heading("target"): row.trial.target,
        Heading("runs"): len(group.rows),
        Heading("reached"): group.reached,
        **bounds("time_to_target", "s", group.time_to_target),
        **bounds("against_reference", "1", line.against_reference),
        Heading("told", ""): line.told.value if line.told else None,
        Heading("more_repeats", "count"): line.more,
        **bounds("time_per_epoch", "s", group.time_per_epoch),
        **bounds("own_slowdown", "1", line.against_baseline),
        Heading("model_slowdown", "1"): line.predicted,
        Heading("paper_slowdown", "1"): line.paper,
    }
    bound = row.limits.bound
    record |= {Heading(span, "1"): group.shares.get(span) for span in SPANS}
    record |= {Heading(each.name, each.unit): x for each, x in medians(group).items()}
    for each in (LOSS, ACCURACY):
        record |= bounds(each.name, each.unit, estimate(group.values(each.of)))
    record |= bounds("more_accurate", "1", line.more_accurate)
    record |= {Heading(each.name, each.unit): group.maximum(each.of) for each in MAXIMA}
    record[Heading("bound", "s")] = bound.seconds if bound else None
    record[Heading("bound_formula")] = bound.formula if bound else None
    record[Heading("links")] = row.limits.links or None
    weights = group.values(lambda row: row.weights.least)
    record[Heading("weight_min", "1")] = min(weights, default=None)
    for status in ("crashed", "unreadable", "diverged"):
        record[Heading(status)] = group.statuses[status]
    return record


def bounds(name: str, unit: str, found: Estimate | None) -> Record:
    """Return an estimate's value, interval ends and confidence level as four fields."""
    return {
        Heading(name, unit): found.value if found else None,
        Heading(f"{name}_low", unit): found.low if found else None,
        Heading(f"{name}_high", unit): found.high if found else None,
        Heading(f"{name}_confidence", "1"): found.confidence if found else None,
    }
