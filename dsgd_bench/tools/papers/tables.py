"""The claims and the training runs, as terminal text and as CSV files."""

import statistics
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.claims.catalog import Paper
from dsgd_bench.analysis.claims.observations import Observation
from dsgd_bench.analysis.claims.verdicts import decide, overall_verdict
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.report.export.fields import FieldHeading
from dsgd_bench.report.export.records import records_to_csv
from dsgd_bench.report.paper_claims import describe
from dsgd_bench.report.tables import renderers

SIMULATED_NOTE = (
    "Speedups are per epoch, and simulated. Brackets are 95 % intervals. A sample "
    "factor is the samples needed for equal loss, relative to all-reduce; those on "
    "text are read from the package's table, and not measured again. Rows that are not "
    "judged do not enter their paper's verdict."
)

QUICK_NOTE = (
    "Speedups are per epoch, and simulated on one seed. Above and below name the "
    "tolerance that a value misses; see docs/results/papers.md. To test the claims "
    "about accuracy as well, run the command without --quick."
)

MEASURED_NOTE = (
    "Speedups are per epoch. Brackets are 95 % intervals, which need three seeds. Rows "
    "that are not judged do not enter their paper's verdict."
)

CONFIGURATION_COLUMNS = (
    "study",
    "algorithm",
    "ranks",
    "workers",
    "straggler",
    "latency",
    "network",
)
"""The labels with which a row of ``training.csv`` starts."""


def render_text(
    papers: Sequence[Paper],
    observations: Sequence[Observation],
    note: str,
    *,
    speed_only: bool = False,
) -> str:
    """Return each paper's verdict and claims, followed by a note."""
    width = min(renderers.terminal_width(), renderers.MAX_TEXT_COLUMNS)
    lines, scope = [], ", speed only" if speed_only else ""
    for paper in papers:
        outcomes = [
            decide(claim, observations)
            for claim in paper.claims
            if not speed_only or (claim.is_about_time and not claim.unjudged)
        ]
        overall = overall_verdict(outcome.verdict for outcome in outcomes)
        lines.append(f"{paper.name} ({paper.source}){scope}: {overall}")
        for outcome in outcomes:
            lines.append(renderers.wrap_paragraph(outcome.claim.title, width, "  "))
            for part in describe(outcome):
                wrapped = renderers.wrap_paragraph(part, max(width - 4, 20))
                lines.append(textwrap.indent(wrapped, "    "))
        lines.append("")
    return "\n".join([*lines, renderers.wrap_paragraph(note, width)])


def claims_csv(papers: Sequence[Paper], observations: Sequence[Observation]) -> str:
    """Return one row per claim."""
    rows: list[dict[str, Any]] = []
    for paper in papers:
        for claim in paper.claims:
            outcome = decide(claim, observations)
            row = {
                "paper": paper.name,
                "claim": claim.title,
                "published": claim.statement,
                "place": claim.place,
                **_interval_cells("here", outcome.value),
                "strongest_baseline": claim.strongest_baseline,
                **_interval_cells("over_strongest", outcome.against_strongest),
                "fitted": claim.fitted,
                "verdict": outcome.verdict,
                "reason": outcome.reason,
            }
            rows.append(row)
    return _to_csv(rows)


def training_csv(observations: Iterable[Observation]) -> str:
    """Return one row per configuration that was trained to its end."""
    return _to_csv(
        {
            **{name: each.labels[name] for name in CONFIGURATION_COLUMNS},
            "steps": each.steps,
            "lr": each.lr,
            "lr_at_edge": each.lr_at_edge,
            "staleness": each.staleness,
            "accuracy": round(statistics.fmean(each.accuracy.values()), 2),
            **_interval_cells("sample_factor", each.sample_factor),
            "label": each.labels["label"],
        }
        for each in observations
        if each.accuracy
    )


def _interval_cells(name: str, estimate: Estimate | None) -> dict[str, float | None]:
    names = name, f"{name}_low", f"{name}_high"
    if estimate is None:
        return dict.fromkeys(names)
    values = estimate.value, estimate.low, estimate.high
    return {key: round(value, 4) for key, value in zip(names, values, strict=True)}


def _to_csv(rows: Iterable[Mapping[str, Any]]) -> str:
    return records_to_csv(
        {FieldHeading(name): value for name, value in row.items()} for row in rows
    )
