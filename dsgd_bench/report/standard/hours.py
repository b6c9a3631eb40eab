"""The report of version 2, which ranks by the predicted hours to the model's target."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary, compare_configs
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.standard.hours import prediction
from dsgd_bench.analysis.standard.hours.prediction import predict_hours
from dsgd_bench.analysis.standard.hours.targets import Target
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.export.fields import FigureOfMerit
from dsgd_bench.report.standard.advisor import Advisor
from dsgd_bench.report.standard.answer import BenchmarkReport
from dsgd_bench.report.standard.candidates import find_trial
from dsgd_bench.report.standard.details import HOURS_COLUMN
from dsgd_bench.report.standard.grid import (
    UNKNOWN_COST,
    GridEntry,
    ResultGrid,
    arrange_results,
)
from dsgd_bench.report.standard.ranking import Standing
from dsgd_bench.report.standard.rows import Situation, find_form
from dsgd_bench.spec.trial import Trial


class HoursReport(BenchmarkReport):
    """The analyzed runs of version 2 of the benchmark."""

    QUANTITY = "predicted time to target"

    @staticmethod
    def create_assessor(_: CollectedTrials) -> Callable[[ConfigSummary], GridEntry]:
        """Return the prediction of hours."""
        return _assess

    @staticmethod
    def add_derived_forms(grid: ResultGrid) -> ResultGrid:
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
            if config and self.seconds_per_cost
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


def rank_groups(
    groups: Sequence[RunGroup],
    *,
    is_complete: bool,
    omitted: Sequence[tuple[Trial, str]] = (),
) -> list[Standing]:
    """Return the standings of one answer's configurations, which need no traces."""
    grid = arrange_results(compare_configs(groups), omitted, _assess)
    if not grid.situations:
        return []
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
        found.hours or UNKNOWN_COST,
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
