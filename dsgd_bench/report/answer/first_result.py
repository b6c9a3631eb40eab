"""The screen that ends ``make smoke``: the state of the installation, and one table."""

import math

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_slowdown
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.report_files import PAGE
from dsgd_bench.report.platform import describe_platform
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import renderers, results
from dsgd_bench.report.tables.numbers import format_percent
from dsgd_bench.report.tables.table import ReportColumn, ReportTable

WIDTH, BAR_WIDTH = 80, 22

SHORT_WARNINGS = {
    "numpy-kernels": "The C kernels are not in use; see dsgd-bench doctor.",
    "known-bugs": "This MPI library has a known bug; see dsgd-bench doctor.",
    "disturbed": "The machine was busy, which can change the ranking.",
}
"""The kinds of warning that the screen mentions; the page has all warnings in full."""


def format_first_result(study: StudyReport) -> str:
    """Summarize a verified study with one condition, which has just run."""
    trial, platform = study.rows[0].trial, describe_platform(study.rows)[0]
    state = f"The installation works: {platform}, {trial.ranks} ranks, all checks pass."
    kinds = {warning.kind for warning in study.warnings}
    lines = [
        state,
        "",
        f"A small model trained to {trial.target}, with {name_slowdown(trial)}:",
        "",
        renderers.render_text(_build_table(study), WIDTH),
        "",
        "This is a demonstration: one untuned run each, with emulated gradient times.",
        *(f"! {text}" for kind, text in SHORT_WARNINGS.items() if kind in kinds),
        f"Report  {study.folder / PAGE}",
    ]
    return "\n".join(lines)


def _build_table(study: StudyReport) -> ReportTable:
    """Return each algorithm's time to target with a bar, the fastest first."""
    configs = sorted(study.configs, key=median_seconds)
    longest = max(filter(math.isfinite, map(median_seconds, configs)), default=1.0)

    def bar(config: ConfigSummary) -> str:
        share = median_seconds(config) / longest
        return "#" * round(BAR_WIDTH * share) if math.isfinite(share) else ""

    def waiting(config: ConfigSummary) -> str:
        return format_percent(config.group.shares.get("waiting"))

    columns = (
        ReportColumn("algorithm", "", lambda config: config.name, left=True),
        ReportColumn("", "", bar, left=True),
        ReportColumn("time [s]", "", results.time_to_target_cell),
        ReportColumn("waiting [%]", "", waiting),
    )
    rows = (tuple(column.cell(config) for column in columns) for config in configs)
    return ReportTable(columns, tuple(rows))
