"""Export of a report to Markdown, CSV and JSON."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from math import isfinite
from typing import Any

from msgspec import structs

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.expectations.findings import (
    INCONCLUSIVE,
    NOT_CHECKED,
    ExpectationResult,
)
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.config import former_settings
from dsgd_bench.io.escape import markdown as safe
from dsgd_bench.io.escape import printable
from dsgd_bench.report import former_names, verdict
from dsgd_bench.report.export import records
from dsgd_bench.report.export.metrics import (
    GROUP_METRICS,
    JSON_ONLY_FIELDS,
    MAX_METRICS,
    NODES,
    RUN_METRICS,
)
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import (
    expectations,
    renderers,
    supplementary,
    verification,
)
from dsgd_bench.spec.tuning import SearchRecord
from dsgd_bench.trace.variables import RENAMED_VARIABLES

JSON_SCHEMA_VERSION = 2
"""From version 2 on, a configuration names the crossing by which it is compared."""
JSON_VERDICTS = {
    INCONCLUSIVE: "cannot be told with so few runs",
    NOT_CHECKED: "cannot be decided here",
}
"""Verdicts whose stable JSON values, which scripts parse, differ from their labels."""


def to_markdown(
    studies: Sequence[StudyReport], command: str, figures: Sequence[str]
) -> str:
    """Return the report as Markdown.

    Parameters
    ----------
    studies : sequence of StudyReport
    command : str
        The command that generated the report, printed as its last line.
    figures : sequence of str
        Paths of the figures, relative to the report.
    """
    parts = ["# dsgd-bench report"]
    for study in studies:
        parts += [f"## {safe(study.heading)}", safe(study.control_warning)]
        parts += [safe(item.text) for item in study.verdicts]
        parts += map(safe, study.findings)
        parts += [safe(study.verdict_note), renderers.render_markdown(study.results)]
        parts += ["\n".join(f"- {safe(note)}" for note in study.notes)]
        warnings = [c for c in study.warnings if c.kind != verdict.NO_COMMUNICATION]
        if warnings:
            parts += ["### Warnings"]
            parts += ["\n".join(f"- {safe(warning.text)}" for warning in warnings)]
        parts += [verification.render_markdown(study.verified)]
        parts += [expectations.render_markdown(study.answers)]
        parts += [
            "### Quality, work and traffic",
            renderers.render_markdown(study.work),
        ]
        if study.provenance:
            facts = (
                f"- {safe(f'{name}: {text}')}"
                for name, text in study.provenance.items()
            )
            method = "Simulated" if study.simulated else "Measured"
            parts += [f"### {method} on", "\n".join(facts)]
    for title, table, notes in supplementary.sections(studies):
        parts += [f"## {safe(title)}", renderers.render_markdown(table)]
        parts += ["\n".join(f"- {safe(note)}" for note in notes)]
    parts += [f"![{name}]({name})" for name in figures]
    return (
        "\n\n".join(part for part in [*parts, f"    {printable(command)}"] if part)
        + "\n"
    )


def to_csv(studies: Sequence[StudyReport]) -> str:
    """Return CSV text with one row per configuration and units in the headers."""
    summaries = [summary for study in studies for summary in study.configs]
    extended = []
    for record, summary in zip(records.config_records(studies), summaries, strict=True):
        # New columns go last, so that released columns keep their positions.
        details = records.added_columns(summary)
        released = {name: record[name] for name in record if name not in details}
        extended.append(records.with_former_columns(released) | details)
    return records.records_to_csv(extended) if extended else "study\n"


def _with_former_keys(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return `values` with every renamed key also under its former name."""
    former = {
        old: values[name] for old, name in RENAMED_VARIABLES.items() if name in values
    }
    return {**values, **former}


def to_json(studies: Sequence[StudyReport], command: str) -> str:
    """Return the whole report as JSON, including configurations, runs and warnings."""
    content = {
        "schema": JSON_SCHEMA_VERSION,
        "command": command,
        "studies": [
            {
                "name": study.name,
                "heading": study.heading,
                "winners": [item.record() for item in study.verdicts],
                "points": [_config_json(summary) for summary in study.configs],
                "warnings": [asdict(warning) for warning in study.warnings],
                "expectations": [_expectation_json(result) for result in study.answers],
                "verification": [asdict(trial) for trial in study.verified],
            }
            for study in studies
        ],
        former_names.JSON_KEY: any(former_names.are_in(s.rows) for s in studies),
    }
    return (
        json.dumps(_replace_non_finite(content), indent=1, default=str, allow_nan=False)
        + "\n"
    )


def _replace_non_finite(value: Any) -> Any:
    """Return `value` with None for every infinity and NaN, which JSON cannot hold."""
    if isinstance(value, Mapping):
        return {key: _replace_non_finite(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_replace_non_finite(item) for item in value]
    return None if isinstance(value, float) and not isfinite(value) else value


def _expectation_json(result: ExpectationResult) -> dict[str, Any]:
    expectation = result.expectation
    return {
        "name": expectation.name,
        "sentence": expectation.sentence,
        "source": expectation.source,
        "unit": expectation.unit,
        "verdict": _json_verdict(result.verdict),
        "findings": [
            asdict(finding) | {"verdict": _json_verdict(finding.verdict)}
            for finding in result.findings
        ],
    }


def _json_verdict(label: str) -> str:
    return JSON_VERDICTS.get(label, label)


def _config_json(summary: ConfigSummary) -> dict[str, Any]:
    group, row = summary.group.at_first_crossing(), summary.group.first
    former = former_settings.flat_switches(row.trial.algorithm, row.trial.settings)
    both = (former_names.respell(row, former=each) for each in (False, True))
    others = {name: x for each in both for name, x in each.trial.factors.items()}
    settings = {**others, **row.trial.factors, **former}
    return {
        "case": summary.case,
        "algorithm": summary.algorithm,
        "slowdown": row.trial.slowdown,
        "settings": {
            name: labels.format_value(value) for name, value in settings.items()
        },
        "tuned": group.tuning is not None,
        "search": _search_json(group.tuning),
        "runs": len(group.rows),
        "reached": group.reached,
        "statuses": dict(group.statuses),
        "time_to_target_s": _estimate_json(group.time_to_target),
        "sustained_time_to_target_s": _estimate_json(
            records.sustained_time(summary.group)
        ),
        **{name: value for (name, _), value in records.target_details(group).items()},
        "time_per_epoch_s": _estimate_json(group.time_per_epoch),
        "against_reference": _estimate_json(summary.relative_to_reference),
        records.CROSSING.name: records.compared_crossing(summary.group),
        "told": summary.significance.value if summary.significance else None,
        "more_repeats": summary.more_repeats,
        "own_slowdown": _estimate_json(summary.relative_to_baseline),
        "model_slowdown": summary.predicted_slowdown,
        "paper_slowdown": summary.paper,
        "shares": _with_former_keys(group.shares),
        "medians": _with_former_keys(
            {metric.name: median for metric, median in records.medians(group).items()}
        ),
        "maxima": {metric.name: group.maximum(metric.of) for metric in MAX_METRICS},
        "each": [_run_json(row) for row in group.rows],
    }


def _search_json(record: SearchRecord | None) -> dict[str, Any] | None:
    if record is None:
        return None
    curve = [structs.asdict(point) for point in record.curve]
    return structs.asdict(record) | {"curve": curve, "near_best": record.near_best}


def _run_json(row: RunMetrics) -> dict[str, Any]:
    metrics = (*RUN_METRICS, *GROUP_METRICS, NODES)
    numbers = {metric.name: metric.of(row) for metric in metrics}
    parts = {name: getter(row) for name, getter in JSON_ONLY_FIELDS.items()}
    return (
        _with_former_keys(numbers)
        | parts
        | {"seconds": _with_former_keys(parts["seconds"])}
    )


def _estimate_json(estimate: Estimate | None) -> dict[str, Any] | None:
    return None if estimate is None else asdict(estimate)
