"""Comparison of a benchmark's predicted hours, which are its result from version 2."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.metrics.run_record import Metric, RunMetrics
from dsgd_bench.analysis.regressions import TimeChange
from dsgd_bench.analysis.standard.hours import prediction
from dsgd_bench.analysis.standard.hours.critical_batch import with_critical_batch
from dsgd_bench.analysis.standard.hours.prediction import (
    DAMAGED,
    DRIFTING,
    VALID,
    predict_hours,
)
from dsgd_bench.analysis.stats.medians import Estimate, estimate
from dsgd_bench.report.standard.rows import find_form
from dsgd_bench.report.tables.numbers import MISSING, format_number
from dsgd_bench.report.tables.table import ReportColumn, TableSection
from dsgd_bench.tools.history.regression_table import ChangeRow, format_verdict
from dsgd_bench.tools.history.run_set import RunSet
from dsgd_bench.tools.history.standard import row_pairs
from dsgd_bench.tools.history.standard.leaders import leader_sections
from dsgd_bench.tools.history.standard.throughput import (
    UPDATE_RATE,
    ThroughputMethod,
    format_ratio,
)
from dsgd_bench.tools.history.time_method import GroupPairs

INVALID = DAMAGED, DRIFTING
"""The statuses of configurations that have no figure at all."""


class HoursMethod(ThroughputMethod):
    """Comparison of the hours that the report predicts, beside the throughput."""

    def applies_to(self, run: RunMetrics) -> bool:
        return prediction.has_hours(run.trial)

    def align(self, before: RunSet, after: RunSet) -> tuple[RunSet, RunSet]:
        before, after = super().align(before, after)
        rows = with_critical_batch([*before.rows, *after.rows])
        count = len(before.rows)
        return (
            replace(before, rows=tuple(rows[:count])),
            replace(after, rows=tuple(rows[count:])),
        )

    def select(self, groups: Sequence[RunGroup]) -> Sequence[RunGroup]:
        return row_pairs.without_confirmations(groups)

    def pair(self, before: Sequence[RunGroup], after: Sequence[RunGroup]) -> GroupPairs:
        return row_pairs.pair_rows(before, after)

    def find_successions(self, runs: Sequence[RunMetrics]) -> GroupPairs:
        return [*row_pairs.find_changes_of_form(runs)]

    def time(self, group: RunGroup) -> Metric:
        return predict_hours(group).hours_of

    def tested_times(self, group: RunGroup) -> list[Metric]:
        """Return the hours at the law's estimate, and at both ends of its interval.

        Each run has its own sample factor here, whose scatter the test must see.
        """
        shared = predict_hours(group)

        def hours(end: int, run: RunMetrics) -> float | None:
            if not (shared.hours and (usual := shared.hours_of(run))):
                return None
            own = predict_hours(RunGroup((run,))).hours
            return own[end] if own else usual * shared.hours[end] / shared.hours.value

        return [partial(hours, end) for end in range(len(prediction.Hours._fields))]

    def figures(self, groups: Sequence[RunGroup]) -> tuple[str, list[Estimate | None]]:
        targets = (prediction.find_target(group.first.trial) for group in groups)
        unit = "h" if all(x.has_samples for x in targets) else "h per 1M samples"
        return f"predicted {unit}", [estimate(x.values(self.time(x))) for x in groups]

    def overviews(self, before: RunSet, after: RunSet) -> Iterator[TableSection]:
        return leader_sections(before, after)

    def invalid_results(self, changes: Sequence[TimeChange]) -> int:
        """Count those that are damaged, or drift although they did not before."""
        statuses = (
            (predict_hours(change.before).status, predict_hours(change.after).status)
            for change in changes
        )
        return sum(new == DAMAGED or new == DRIFTING != old for old, new in statuses)

    def columns(self) -> list[ReportColumn]:
        return [
            ReportColumn("before", "hours", lambda x: _format_hours(x.change.before)),
            ReportColumn("after", "hours", lambda x: _format_hours(x.change.after)),
            ReportColumn("ratio", "time", format_ratio),
            ReportColumn("verdict", "", _format_verdict),
            ReportColumn("before / after", "samples/s", self._format_rates),
        ]

    def rate(self, group: RunGroup) -> str:
        result = predict_hours(group)
        return format_number(
            None if result.status in INVALID else result.samples_per_second
        )

    def _format_rates(self, row: ChangeRow) -> str:
        return f"{self.rate(row.change.before)} / {self.rate(row.change.after)}"

    def notes(self, rows: Sequence[ChangeRow]) -> Iterator[str]:
        target = prediction.find_target(rows[0].change.after.first.trial)
        goal = f"to {target.description or 'your target'}"
        yield (
            f"Hours {goal if target.has_samples else 'per million useful samples'} are"
            f" predicted, with a critical batch of {target.critical_batch:,.0f};"
            " samples/s are not. A verdict must hold at both ends of the prediction's"
            " interval."
        )
        if all(row.change.after.first.trial.accumulation == 1 for row in rows):
            yield "These trials take one micro-batch per step; leaders may accumulate."
        if UPDATE_RATE in self.setting_differences([row.change for row in rows]):
            yield (
                "The simulated cost of the model update differs, and is part of the"
                " ratios. Release 0.5.0 charged a CPU's update on presets without GPUs."
            )
        yield from super().notes(rows)
        reasons: dict[tuple[str, str, str], str] = {}
        for row in rows:
            for side, group in (
                ("before", row.change.before),
                ("after", row.change.after),
            ):
                if (result := predict_hours(group)).status != VALID:
                    key = find_form(group.first.trial).title, side, result.status
                    reasons.setdefault(key, result.reason)
        for (algorithm, side, status), reason in sorted(reasons.items()):
            yield f"{algorithm}, {side}, is {status}: {reason}."


def _format_hours(group: RunGroup) -> str:
    result = predict_hours(group)
    return format_number(result.hours.value) if result.hours else result.status


def _format_verdict(row: ChangeRow) -> str:
    statuses = {predict_hours(x).status for x in (row.change.before, row.change.after)}
    if statuses == {VALID}:
        return format_verdict(row)
    return MISSING if statuses.isdisjoint(INVALID) else "invalid"
