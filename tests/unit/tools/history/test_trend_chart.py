"""The chart of a configuration's history."""

from dataclasses import replace
from types import SimpleNamespace

from dsgd_bench.report.tables.numbers import format_estimate
from dsgd_bench.tools.history import trend_chart, trends
from tests.support.runs.timed_runs import timed_runs


def test_chart_draws_medians_with_missed_targets():
    runs = [
        replace(run, provenance={"time_utc": f"2026-01-0{day}T00:00:00Z"})
        for day, misses in enumerate((0, 1, 5), 1)
        for run in timed_runs(
            "allreduce", [1.0] * (6 - misses) + [9.0] * misses, end=3.0
        )
    ]
    (result,) = trends.select_histories(SimpleNamespace(runs=runs))
    shown = [format_estimate(entry.time) for entry in result.entries]
    assert shown == ["1.00 [1.00, 1.00]", "1.00 [1.00, inf]", "> 3.00"]
    assert trend_chart.draw_history([result]).axes[0].get_ylim() == (0.0, 1.2)
