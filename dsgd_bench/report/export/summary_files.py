"""Export of a report to Markdown, CSV and JSON."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from math import isfinite
from typing import Any

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.expectations.findings import FEW, OPEN, Answer
from dsgd_bench.analysis.metrics.run_record import Row
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.config import former_settings
from dsgd_bench.io.escape import markdown as safe
from dsgd_bench.io.escape import plain
from dsgd_bench.report import verdict
from dsgd_bench.report.export import records
from dsgd_bench.report.export.metrics import MAXIMA, PARTS, RUN
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables import (
    expectations,
    renderers,
    supplementary,
    verification,
)
from dsgd_bench.trace.variables import FORMER

SCHEMA = 1
JSON_VERDICTS = {FEW: "cannot be told with so few runs", OPEN: "cannot be decided here"}
"""Verdicts whose stable JSON values, which scripts parse, differ from their labels."""


def markdown(studies: Sequence[Study], command: str, figures: Sequence[str]) -> str:
    """Return the report as Markdown.

    Parameters
    ----------
    studies : sequence of Study
    command : str
        The command that generated the report, printed as its last line.
    figures : sequence of str
        Paths of the figures, relative to the report.
    """
    parts = ["# dsgd-bench report"]
    for study in studies:
        parts += [f"## {safe(study.heading)}", safe(study.control_warning)]
        parts += [safe(each.text) for each in study.verdicts]
        parts += [safe(study.verdict_note), renderers.markdown(study.results)]
        parts += ["\n".join(f"- {safe(note)}" for note in study.notes)]
        cautions = [c for c in study.cautions if c.kind != verdict.NO_COMMUNICATION]
        if cautions:
            parts += ["### Warnings"]
            parts += ["\n".join(f"- {safe(caution.text)}" for caution in cautions)]
        parts += [verification.markdown(study.verified)]
        parts += [expectations.markdown(study.answers)]
        parts += ["### Quality, work and traffic", renderers.markdown(study.work)]
        if study.provenance:
            facts = (
                f"- {safe(f'{name}: {text}')}"
                for name, text in study.provenance.items()
            )
            how = "Simulated" if study.simulated else "Measured"
            parts += [f"### {how} on", "\n".join(facts)]
    for title, table, notes in supplementary.sections(studies):
        parts += [f"## {safe(title)}", renderers.markdown(table)]
        parts += ["\n".join(f"- {safe(note)}" for note in notes)]
    parts += [f"![{name}]({name})" for name in figures]
    return (
        "\n\n".join(part for part in [*parts, f"    {plain(command)}"] if part) + "\n"
    )


def comma_separated(studies: Sequence[Study]) -> str:
    """Return CSV text with one row per configuration and units in the headers."""
    lines = [line for study in studies for line in study.lines]
    points = []
    for point, line in zip(records.points(studies), lines, strict=True):
        # New columns go last, so that released columns keep their positions.
        details = records.added_columns(line)
        released = {name: point[name] for name in point if name not in details}
        points.append(records.with_former_columns(released) | details)
    return records.comma_separated(points) if points else "study\n"


def _with_former(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return `values` with every renamed key also under its former name."""
    former = {old: values[name] for old, name in FORMER.items() if name in values}
    return {**values, **former}


def as_json(studies: Sequence[Study], command: str) -> str:
    """Return the whole report as JSON, including configurations, runs and warnings."""
    content = {
        "schema": SCHEMA,
        "command": command,
        "studies": [
            {
                "name": study.name,
                "heading": study.heading,
                "winners": [each.record() for each in study.verdicts],
                "points": [_point(line) for line in study.lines],
                "warnings": [asdict(caution) for caution in study.cautions],
                "expectations": [_answer(answer) for answer in study.answers],
                "verification": [asdict(trial) for trial in study.verified],
            }
            for study in studies
        ],
    }
    return json.dumps(_finite(content), indent=1, default=str, allow_nan=False) + "\n"


def _finite(value: Any) -> Any:
    """Return `value` with None for every infinity and NaN, which JSON cannot hold."""
    if isinstance(value, Mapping):
        return {key: _finite(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_finite(item) for item in value]
    return None if isinstance(value, float) and not isfinite(value) else value


def _answer(answer: Answer) -> dict[str, Any]:
    told = answer.expectation
    return {
        "name": told.name,
        "sentence": told.sentence,
        "source": told.source,
        "unit": told.unit,
        "verdict": _json_verdict(answer.verdict),
        "findings": [
            asdict(finding) | {"verdict": _json_verdict(finding.verdict)}
            for finding in answer.findings
        ],
    }


def _json_verdict(label: str) -> str:
    return JSON_VERDICTS.get(label, label)


def _point(line: Line) -> dict[str, Any]:
    group, row = line.group, line.group.first
    former = former_settings.flat(row.trial.algorithm, row.trial.settings)
    settings = {**row.trial.factors, **former}
    return {
        "case": line.case,
        "algorithm": line.algorithm,
        "slowdown": row.trial.slowdown,
        "settings": {name: labels.text(value) for name, value in settings.items()},
        "runs": len(group.rows),
        "reached": group.reached,
        "statuses": dict(group.statuses),
        "time_to_target_s": _estimate(group.time_to_target),
        **{name: value for (name, _), value in records.target_details(group).items()},
        "time_per_epoch_s": _estimate(group.time_per_epoch),
        "against_reference": _estimate(line.against_reference),
        "told": line.told.value if line.told else None,
        "more_repeats": line.more,
        "own_slowdown": _estimate(line.against_baseline),
        "model_slowdown": line.predicted,
        "paper_slowdown": line.paper,
        "shares": _with_former(group.shares),
        "medians": _with_former(
            {each.name: x for each, x in records.medians(group).items()}
        ),
        "maxima": {each.name: group.maximum(each.of) for each in MAXIMA},
        "each": [_run(row) for row in group.rows],
    }


def _run(row: Row) -> dict[str, Any]:
    numbers = {each.name: each.of(row) for each in RUN}
    parts = {name: of(row) for name, of in PARTS.items()}
    return _with_former(numbers) | parts | {"seconds": _with_former(parts["seconds"])}


def _estimate(found: Estimate | None) -> dict[str, Any] | None:
    return None if found is None else asdict(found)
