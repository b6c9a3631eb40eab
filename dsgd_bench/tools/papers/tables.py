"""The claims, training runs and figures' points, as terminal text and CSV files."""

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
from dsgd_bench.tools.papers.points import Point

BOUND_NOTE = (
    "K is the number of gradients until the mean squared norm of the gradient is "
    "epsilon. An experiment can only fail to contradict an upper bound on K."
)

SIMULATED_NOTE = (
    "Speedups are per epoch, and simulated. Brackets are 95 % intervals. Rows that are "
    f"not judged do not enter their paper's verdict. {BOUND_NOTE}"
)

QUICK_NOTE = (
    f"Speedups are per epoch, and all values are simulated on one seed. {BOUND_NOTE} "
    "The rules of the verdicts are in docs/results/papers.md. To test the claims about "
    "accuracy as well, run the command without --quick."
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

RESULT_COLUMNS = (
    "steps",
    "lr",
    "lr_at_edge",
    "staleness",
    "accuracy",
    "sample_factor",
    "sample_factor_low",
    "sample_factor_high",
    "label",
)
"""Its other columns. No study is tuned, but programs may read those of a search."""


def render_text(
    papers: Sequence[Paper],
    observations: Sequence[Observation],
    note: str,
    *,
    quick: bool = False,
) -> str:
    """Return each paper's verdict and claims, followed by a note."""
    width = min(renderers.terminal_width(), renderers.MAX_TEXT_COLUMNS)
    lines, scope = [], ", quick test" if quick else ""
    for paper in papers:
        outcomes = [
            decide(claim, observations)
            for claim in paper.claims
            if not quick or (claim.quantity != "accuracy" and not claim.unjudged)
        ]
        overall = overall_verdict(outcome.verdict for outcome in outcomes)
        lines.append(f"{paper.name} ({paper.source}){scope}: {overall}")
        for outcome in outcomes:
            lines.append(renderers.wrap_paragraph(outcome.claim.title, width, "  "))
            for part in describe(outcome):
                wrapped = renderers.wrap_paragraph(part, max(width - 4, 20))
                lines.append(textwrap.indent(wrapped, "    "))
        if paper.out_of_reach:
            limit = f"out of reach here: {paper.out_of_reach}"
            lines.append(renderers.wrap_paragraph(limit, width, "  "))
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
                "averagings_per_gradient": outcome.averagings,
            }
            rows.append(row)
    return _to_csv(rows)


def training_csv(observations: Iterable[Observation]) -> str:
    """Return one row per configuration that was trained to its end."""
    columns = CONFIGURATION_COLUMNS + RESULT_COLUMNS
    rows = []
    for run in observations:
        if run.accuracy:
            cells = {
                **run.labels,
                "steps": run.steps,
                "lr": run.lr,
                "lr_at_edge": False,
                "staleness": run.staleness,
                "accuracy": round(statistics.fmean(run.accuracy.values()), 2),
            }
            rows.append({name: cells.get(name) for name in columns})
    return _to_csv(rows) or ",".join(columns) + "\n"


def convergence_csv(observations: Iterable[Observation]) -> str:
    """Return the gradients needed in each convergence test, by seed and target."""
    names = "algorithm", "workers", "straggler", "latency", "objective", "noise"
    rows = []
    for observation in observations:
        for seed, run in observation.convergence.items():
            row = {name: observation.labels[name] for name in names} | {
                "every": observation.labels.get("algorithm.every", ""),
                "seed": seed,
                "mean_staleness": round(run.mean_staleness, 4),
                "max_staleness": run.max_staleness,
            }
            for target, count in run.gradients.items():
                rows.append(row | {"target": target, "gradients": count})
    return _to_csv(rows)


def points_csv(points: Iterable[Point]) -> str:
    """Return one row per point of the figures, with five significant digits."""
    rows = []
    for point in points:
        row = point._asdict()
        for name, value in row.items():
            if isinstance(value, float):
                row[name] = float(f"{value:.5g}")
        rows.append(row)
    return _to_csv(rows)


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
