"""The parts of a report that interpret its measurements, and may differ by release.

A release may group the configurations into other conditions, compare them with another
reference, and rank or advise differently. Every value that is not listed here must
agree in all releases.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from dsgd_bench.report.report import Report
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables.results import SPEEDUP_HEADER
from dsgd_bench.report.tables.table import ReportTable

VERDICT_FIELDS = frozenset({
    "case", "condition", "row", "form", "printed",
    "against_reference", "more_accurate", "told", "more_repeats",
    "standing", "validity", "validity_reason",
    "hours_to_target", "sample_factor", "useful_samples_per_second", "efficiency",
    "accumulation", "global_batch", "derived", "model_slowdown", "own_slowdown",
})  # fmt: skip
"""Columns of ``summary.csv`` and keys of ``summary.json``, without their intervals."""

VERDICT_PHRASES = (SPEEDUP_HEADER, "sample factor", "predicted")
"""Parts of the headers that these fields have in the pages."""

_INTERVAL_SUFFIX = re.compile(r"_(low|high|confidence|bound|crossing)$")


def is_verdict(name: str) -> bool:
    """Return whether a key, or a header with its unit, names an interpretation."""
    field = _INTERVAL_SUFFIX.sub("", name.partition(" ")[0])
    is_in_page = any(phrase in name for phrase in VERDICT_PHRASES)
    is_own_slowdown = name.startswith("slowdown") and "measured" in name
    return field in VERDICT_FIELDS or is_in_page or is_own_slowdown


def restore_order(report: Report, stored_studies: Any) -> Report:
    """Return a report with its configurations in the order of a ``summary.json``.

    That order follows the conditions. If the summary is damaged or lacks trials, the
    report is returned unchanged, and the comparison finds the difference.
    """
    try:
        pairs = zip(report.studies, stored_studies, strict=True)
        studies = tuple(_reorder(study, stored["points"]) for study, stored in pairs)
    except (LookupError, TypeError, ValueError):
        return report
    return replace(report, studies=studies)


def _reorder(study: StudyReport, points: Any) -> StudyReport:
    stored_positions = {}
    for position, point in enumerate(points):
        for run in point["each"]:
            stored_positions[run["trial_id"]] = position
    positions = [stored_positions[group.first.trial.id] for group in study.groups]
    if positions == sorted(positions):
        return study
    order = sorted(range(len(positions)), key=positions.__getitem__)

    def reorder_rows(table: ReportTable) -> ReportTable:
        return replace(table, cells=tuple(table.cells[index] for index in order))

    return replace(
        study,
        configs=tuple(study.configs[index] for index in order),
        results=reorder_rows(study.results),
        work=reorder_rows(study.work),
    )


def list_changed_winners(stored: Any, study: Any) -> Iterator[tuple[str, str, str]]:
    """Yield the place, the stored and the present verdict, given two JSON studies."""
    present = _describe_winners(study["winners"])
    for condition, winner in _describe_winners(stored.get("winners", ())).items():
        now = present.get(condition, "no verdict")
        if winner != now:
            yield f"winner of {study['name']} ({condition})", winner, now


def _describe_winners(verdicts: Any) -> dict[str, str]:
    winners = {}
    for verdict in verdicts:
        parts = verdict["case"], f"slowdown {verdict['slowdown']}"
        winner = verdict["winner"] or "no winner"
        winners[", ".join(filter(None, parts))] = f"{winner} ({verdict['certainty']})"
    return winners
