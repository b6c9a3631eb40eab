"""Table of the goodput under failures, and the caveat that failures are modeled."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.metrics.goodput import PARTS
from dsgd_bench.analysis.metrics.run_record import failure_count
from dsgd_bench.report.tables.numbers import format_percent
from dsgd_bench.report.tables.table import (
    ReportColumn,
    ReportTable,
    TableSection,
    table_by_condition,
)

TITLE = "Goodput"

NOTE = (
    "Shares of all workers' time up to the target, or else the end, as means over the"
    " runs. goodput: training that the model keeps. lost: work that failures discarded."
)

MODELED = "Failures and recovery times are modeled; no process was killed."
SPARES = "Roll-back is computed from a run without failures, and assumes spare nodes."


class _Row(NamedTuple):
    condition: str
    config: ConfigSummary


def build_section(verdicts: Sequence[Verdict]) -> TableSection | None:
    """Return one row per configuration with failures; None if there is none."""
    rows = [
        _Row(verdict.place, config)
        for verdict in verdicts
        for config in verdict.configs
        if config.group.goodput_shares and not config.is_control
    ]
    if not rows:
        return None
    columns = [
        ReportColumn("algorithm", "", lambda row: row.config.algorithm, left=True),
        ReportColumn("failures", "", _failures_cell),
    ]
    columns += [
        ReportColumn(part.removesuffix("_work"), "%", partial(_share_cell, part))
        for part in PARTS
        if part != "checkpoints" or any(_rolls_back(row.config) for row in rows)
    ]
    notes = [NOTE, *_describe_ratios(rows)]
    return TableSection(TITLE, _name_once(table_by_condition(columns, rows)), notes)


def _name_once(table: ReportTable) -> ReportTable:
    """Return a table in which only the first row of a block names its condition."""
    if not table.block_starts:
        return table
    first = {0, *table.block_starts}
    cells = ((row[0] * (k in first), *row[1:]) for k, row in enumerate(table.cells))
    return replace(table, cells=tuple(cells))


def caveat(configs: Sequence[ConfigSummary]) -> str:
    """Return the caveat of a study with failures, or ``""``."""
    failing = [config for config in configs if config.group.goodput_shares]
    sentences = [MODELED] * bool(failing) + [SPARES] * any(map(_rolls_back, failing))
    return " ".join(sentences)


def _rolls_back(config: ConfigSummary) -> bool:
    return labels.failure_settings(config.group.first.trial.factors).rolls_back


def _failures_cell(row: _Row) -> str:
    return f"{row.config.group.mean(failure_count):.1f}"


def _share_cell(part: str, row: _Row) -> str:
    return format_percent(row.config.group.goodput_shares[part])


def _describe_ratios(rows: Sequence[_Row]) -> list[str]:
    """Return a sentence per condition on its stalls and its compression of time."""
    sentences = []
    for condition in dict.fromkeys(row.condition for row in rows):
        configs = [row.config for row in rows if row.condition == condition]
        # Servers leave fewer workers to fail, so the most workers give the ratio.
        configs.sort(key=lambda config: config.group.first.trial.workers)
        ratios = {
            "a restart" if _rolls_back(config) else "a stall": run.failures.stall_ratio
            for config in configs
            for run in config.group.runs
            if run.failures and run.failures.stall_ratio
        }
        costs = " and ".join(
            f"{name} takes {float(f'{100 * ratio:.2g}'):g} %"
            for name, ratio in sorted(ratios.items(), reverse=True)
        )
        clauses = [f"{costs} of the job's time between failures"] * bool(costs)
        spec = labels.failure_settings(configs[0].group.first.trial.factors)
        if spec.time_compression > 1:
            clauses.append(f"time is compressed {spec.time_compression:,.10g}-fold")
        if clauses:
            sentences.append(f"{condition}: {'; '.join(clauses)}.")
    return sentences
