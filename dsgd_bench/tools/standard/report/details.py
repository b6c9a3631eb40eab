"""The detailed tables of a benchmark's report, with one row for every form."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import (
    DASH,
    MISSING,
    format_number,
    format_percent,
)
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, drop_columns
from dsgd_bench.tools.standard.report.table import format_amount

Figures = Mapping[str, Any]
"""A configuration's values of `export.metrics.ANSWER_COLUMNS`."""

HOURS_COLUMN = ("time to target", "predicted hours")
USEFUL_COLUMN = ("\N{DIVISION SIGN} sample factor", "samples/s")

TRAINING_COLUMNS = (
    "reached",
    results.SPEEDUP_HEADER,
    "epoch",
    "consensus",
    "final loss",
    "accuracy",
)
"""Columns of other studies that say nothing about runs without training."""

LABELS = {"case": "size", "slowdown": "condition"}

NOTES = {
    "sample factor": "sample factor: the samples needed, relative to the fewest that"
    " reach the target, or in version 1 to allreduce's; with its interval.",
    "efficiency": "efficiency: the speedup over one rank that only computes gradients,"
    " divided by the number of ranks.",
    "unseen": "unseen: earlier gradients that a model lacks; (n - 1) / 2 for allreduce"
    " with n workers. spread: excess weight of gradients that have reached only some"
    " workers; 0 for allreduce.",
    "staging": "staging: the share of a step in which vectors were copied between GPU"
    " and host or averaged on the host, also while the gradient was computed.",
}


def build_results_table(
    configs: Sequence[ConfigSummary], figures: Sequence[Figures]
) -> ReportTable:
    """Return the usual table of results, with the figures of the answer."""
    table = _adapt(results.results_table(configs))
    added = [
        x for x in _list_columns(figures) if any(x.cell(f) != MISSING for f in figures)
    ]
    at = sum(column.left for column in table.columns)
    cells = (
        (*row[:at], *(column.cell(each) for column in added), *row[at:])
        for row, each in zip(table.cells, figures, strict=True)
    )
    columns = (*table.columns[:at], *added, *table.columns[at:])
    return replace(table, columns=columns, cells=tuple(cells))


def build_work_table(configs: Sequence[ConfigSummary]) -> ReportTable:
    """Return the usual table of work and traffic."""
    return _adapt(results.details_table(configs))


def list_notes(table: ReportTable) -> list[str]:
    """Return the meaning of the columns that `build_results_table` has added."""
    return [NOTES[column.name] for column in table.columns if column.name in NOTES]


def _adapt(table: ReportTable) -> ReportTable:
    table = drop_columns(table, TRAINING_COLUMNS)
    names = [column.name for column in table.columns]
    # The size in each row may already name its nodes.
    if "case" in names and all(
        "node" in row[names.index("case")] for row in table.cells
    ):
        table = drop_columns(table, ("nodes",))
    columns = (
        replace(x, name=LABELS.get(x.name, x.name)) if x.left else x
        for x in table.columns
    )
    return replace(table, columns=tuple(columns))


def _list_columns(figures: Sequence[Figures]) -> list[ReportColumn]:
    ranked = ReportColumn(*USEFUL_COLUMN, _format_field("useful_samples_per_second"))
    if any("hours_to_target" in each for each in figures):
        ranked = ReportColumn(*HOURS_COLUMN, _format_field("hours_to_target"))
    return [
        ranked,
        ReportColumn("sample factor", "", _format_field("sample_factor")),
        ReportColumn("efficiency", "%", lambda x: format_percent(x["efficiency"])),
        ReportColumn("validity", "", lambda x: str(x["validity"])),
        ReportColumn(
            "unseen", "gradients", lambda x: format_number(x.get("unseen_gradients"))
        ),
        ReportColumn("spread", "", lambda x: format_number(x.get("spread"))),
        ReportColumn("GPU path", "", lambda x: x["gpu_path"] or MISSING),
        ReportColumn("staging", "%", lambda x: format_percent(x["staging"])),
    ]


def _format_field(name: str) -> Callable[[Figures], str]:
    """Return the formatter of a value with its interval, if it has one."""

    def format_cell(figures: Figures) -> str:
        value, low, high = (
            format_amount(x) if (x := figures.get(name + end)) else ""
            for end in ("", "_low", "_high")
        )
        interval = f"({low}{DASH}{high})" * bool(high and low != high)
        return f"{value} {interval}".strip() or MISSING

    return format_cell
