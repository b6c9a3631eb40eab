"""The report of version 2, which ranks by the predicted hours to the model's target."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary, compare_configs
from dsgd_bench.analysis.hours import prediction
from dsgd_bench.analysis.hours.prediction import predict_hours
from dsgd_bench.analysis.hours.targets import Target
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.export.fields import FigureOfMerit
from dsgd_bench.report.standard import (
    advice,
    failed_rows,
    gpu_paths,
    health,
    hours_notes,
)
from dsgd_bench.report.standard.advisor import Advisor
from dsgd_bench.report.standard.answer import BenchmarkReport
from dsgd_bench.report.standard.candidates import find_trial
from dsgd_bench.report.standard.details import HOURS_COLUMN
from dsgd_bench.report.standard.grid import (
    CostRange,
    GridEntry,
    ResultGrid,
    arrange_results,
)
from dsgd_bench.report.standard.heading import describe_benchmark
from dsgd_bench.report.standard.ranking import Standing
from dsgd_bench.report.standard.rows import Situation, find_form
from dsgd_bench.report.standard.table import (
    AnswerTable,
    TableStyle,
    format_amount,
    format_interval,
    format_rate,
)
from dsgd_bench.report.tables.grouped import GroupedTable
from dsgd_bench.report.tables.numbers import DASH, format_number
from dsgd_bench.spec.trial import Trial

HOURS = "hours"

SMALLER_CRITICAL_BATCH = 1 / 3
"""Fraction of the critical batch with which the verdicts are tested."""

ALARM = "This machine damaged data in transit; have it checked before you train on it."

CODE_ALARM = "An algorithm lost or altered gradients; test it with dsgd-bench check."
"""The alarm if no machine is to blame, because only plug-ins or simulations failed."""


class HoursReport(BenchmarkReport):
    """The analyzed runs of version 2 of the benchmark."""

    QUANTITY = "predicted time to target"

    @staticmethod
    def create_assessor(_: CollectedTrials) -> Callable[[ConfigSummary], GridEntry]:
        """Return the prediction of hours."""
        return _assess

    @staticmethod
    def add_derived_forms(grid: ResultGrid, _: CollectedTrials, /) -> ResultGrid:
        """Return the grid with each row's best form and accumulation."""
        return _create_advisor(grid).grid

    @property
    def seconds_per_cost(self) -> float:
        """The seconds of an hour; 0 if the samples to the target are unknown."""
        is_known = self.target and self.target.has_samples
        return prediction.SECONDS_PER_HOUR if is_known else 0.0

    @property
    def ranked_column(self) -> tuple[str, str]:
        """The predicted hours."""
        return HOURS_COLUMN

    @cached_property
    def target(self) -> Target | None:
        """The target of the model, with the critical batch that applies."""
        return prediction.find_target(self.rows[0].trial) if self.rows else None

    @cached_property
    def advisor(self) -> Advisor:
        """The advice, and its tests against other assumptions."""
        return _create_advisor(self.grid)

    @cached_property
    def standings(self) -> Mapping[Situation, Standing]:
        """The outcome of each situation that has a run, with one node as a rival."""
        return self.advisor.standings

    @property
    def heading(self) -> str:
        """The definition, the target, the origin of the gradients, and the machine."""
        if not (self.finished_runs and self.target):
            return super().heading
        return describe_benchmark(
            self.finished_runs, self.grid.sizes, self.target.description
        )

    @property
    def lead(self) -> str:
        """The recommendation, after an alarm if an exchange was damaged."""
        if not self.standings:
            return ""
        text = advice.write_opening(
            [*self.standings.values()], self.grid, self.describe_cost
        )
        text = f"{text} {failed_rows.describe_missing_rows(self.grid)}".strip()
        if not health.describe_damage(self.grid):
            return text
        return f"{ALARM if health.is_machine_faulty(self.rows) else CODE_ALARM} {text}"

    @property
    def findings(self) -> list[str]:
        """The machine's health, and its outliers."""
        return [health.describe_health(self.rows, self.grid), *super().findings]

    def describe_cost(self, entry: GridEntry) -> str:
        """Return the hours of an entry as a verb phrase."""
        settings = self.rows[0].trial.factors
        model = settings["benchmark.model"] or "the model"
        if batch := settings.get("benchmark.critical_batch"):
            model = f"a model like {model}, but with a critical batch of {batch:,.0f},"
        return (
            f"is predicted to train {model} in {format_number(entry.cost.value)} hours"
        )

    def compute_efficiency(
        self, entry: GridEntry, situation: Situation
    ) -> float | None:
        """Return the hours of a rank that only computes, over the job's rank-hours."""
        rate = self.grid.rank_throughput(situation.size)
        if not (self.target and rate and entry.is_ranked and entry.form.kind):
            return None
        batch = self.rows[0].trial.factors["problem.batch"]
        factor = prediction.predict_exact_factor(self.target, 1, batch)
        hours = prediction.compute_hours(self.target, factor, rate)
        return hours.value / (situation.size.ranks * entry.cost.value)

    def describe_entry(self, entry: GridEntry, situation: Situation) -> dict[str, Any]:
        """Return an entry's exported values, which include its hours."""
        has_hours = entry.is_ranked and self.seconds_per_cost
        value, low, high = entry.cost if has_hours else (None, None, None)
        return super().describe_entry(entry, situation) | {
            "hours_to_target": value,
            "hours_to_target_low": low,
            "hours_to_target_high": high,
            "unseen_gradients": entry.unseen,
            "spread": entry.spread,
            "global_batch": entry.global_batch,
            "derived": entry.is_derived,
        }

    def describe_run(self, run: RunMetrics) -> dict[str, Any]:
        """Return the hours at a run's throughput, and the run's own statistics."""
        config, marked = self._entries[run.trial.id][0].config, run.marked
        return {
            "hours_to_target": predict_hours(config.group).hours_of(run)
            if config
            else None,
            "unseen_gradients": marked.unseen if marked else None,
            "spread": marked.spread if marked else None,
            "validity": marked.status if marked else None,
            "validity_reason": marked.reason or None if marked else None,
        }

    def list_run_figures(self, run: RunMetrics) -> Sequence[FigureOfMerit]:
        """Return the hours and the throughput of a run."""
        hours = self.describe_run(run)["hours_to_target"]
        own = [FigureOfMerit("hours_to_target", hours, "h")] if hours else []
        return [*own, *super().list_run_figures(run)]

    def build_tables(self) -> Iterator[GroupedTable]:
        """Yield the table of hours with its notes, in ever narrower styles."""
        grid, standings = self.grid, [*self.standings.values()]
        footers = hours_notes.describe_alone(standings, grid)
        notes = [
            gpu_paths.describe_paths(grid),
            advice.describe_settings(standings, grid),
            hours_notes.describe_extrapolation(standings, grid),
        ]
        single = [size for size in grid.sizes if size.nodes == 1 < len(grid.sizes)]
        has_leaders = any(each.leaders for each in self.standings.values())
        facts = {"is_simulated": self.simulated, "has_leaders": has_leaders}
        for style in self._list_styles():
            is_in_footer = style.is_tight and footers and single == [grid.sizes[0]]
            sizes = grid.sizes[1:] if is_in_footer else grid.sizes
            table = AnswerTable(grid, self.standings, style, sizes).build()
            legend = hours_notes.explain_columns(style.columns, **facts)
            shown = filter(None, (legend, *table.notes, *notes))
            brief = hours_notes.summarize_columns(**facts)
            short = filter(None, (brief, *table.short_notes, *notes))
            yield replace(
                table, footers=footers, notes=tuple(shown), short_notes=tuple(short)
            )

    def _list_styles(self) -> list[TableStyle]:
        rate = {"samples/s": format_rate}
        full = {HOURS: _format_hours, "range": _format_range, **rate}
        costs = {"sample factor": _format_factor, "efficiency": self.format_efficiency}
        ranges = [{HOURS: partial(_format_span, digits=x)} for x in (3, 2)]
        return [
            TableStyle(full | costs, HOURS, names_forms=True),
            TableStyle(full, HOURS, names_forms=True),
            TableStyle(full, HOURS),
            TableStyle(ranges[0] | rate, HOURS),
            TableStyle(ranges[0] | rate, HOURS, is_dense=True),
            TableStyle(ranges[1] | rate, HOURS, is_dense=True),
            TableStyle(ranges[1] | {"per s": format_rate}, HOURS),
            TableStyle(ranges[1], HOURS),
            TableStyle({HOURS: _format_tightly}, HOURS, is_tight=True),
        ]


def rank_groups(
    groups: Sequence[RunGroup],
    *,
    is_complete: bool,
    omitted: Sequence[tuple[Trial, str]] = (),
) -> list[Standing]:
    """Return the standings of one answer's configurations, which need no traces."""
    grid = arrange_results(compare_configs(groups), omitted, _assess)
    return [*_create_advisor(replace(grid, is_complete=is_complete)).standings.values()]


def _create_advisor(grid: ResultGrid) -> Advisor:
    situation = next(iter(grid.entries or grid.situations))
    target = prediction.find_target(find_trial(grid, situation))
    return Advisor(grid, target)


def _assess(config: ConfigSummary) -> GridEntry:
    trial, found = config.group.first.trial, predict_hours(config.group)
    return GridEntry(
        find_form(trial),
        found.samples_per_second or 0.0,
        config,
        found.status,
        found.reason,
        found.factor,
        CostRange(*found.hours or ()),
        runs=found.runs,
        remark=found.extrapolation,
        accumulation=trial.accumulation,
        global_batch=trial.workers
        * prediction.worker_batch(trial)
        * trial.accumulation,
        ranks_per_worker=trial.ranks_per_worker,
        unseen=found.unseen,
        spread=found.spread,
    )


def _format_hours(entry: GridEntry, _: Situation) -> str:
    return format_amount(entry.cost.value) if entry.is_ranked else ""


def _format_span(entry: GridEntry, _: Situation, digits: int) -> str:
    return format_interval(*entry.cost[1:], digits) if entry.is_ranked else ""


def _format_range(entry: GridEntry, situation: Situation) -> str:
    span = _format_span(entry, situation, 3)
    return span if DASH in span else ""


def _format_tightly(entry: GridEntry, situation: Situation) -> str:
    return re.sub(r"\b0\.", ".", _format_span(entry, situation, 2))


def _format_factor(entry: GridEntry, _: Situation) -> str:
    return format_number(entry.factor.value) if entry.factor else ""
