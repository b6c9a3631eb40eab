"""Choice of the critical batch, and of the other report settings, for stored runs.

They affect no measurement, so they are not part of a trial's id, and can be replaced in
loaded runs. Those come with the values of their folder's `trace.benchmark_record`, or
else with those of the command that ran them.
"""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.regressions import start_time
from dsgd_bench.analysis.standard.hours.prediction import has_hours
from dsgd_bench.config import report_settings
from dsgd_bench.config.report_settings import ReportSettings
from dsgd_bench.config.standard import own_model


def check_applicable(settings: ReportSettings, runs: Sequence[RunMetrics]) -> None:
    """Raise a `ConfigError` if the given settings do not apply to the runs."""
    if not (predicted := [run.trial for run in runs if has_hours(run.trial)]):
        report_settings.reject_without_hours(settings)
    limit = settings.get("benchmark.max_batch")
    for trial in sorted(predicted, key=lambda trial: -trial.ranks):
        report_settings.check_max_batch(
            limit, trial.ranks, trial.factors["problem.batch"]
        )


def with_critical_batch(
    runs: Sequence[RunMetrics], settings: ReportSettings | None = None
) -> list[RunMetrics]:
    """Return the runs with one value of each setting for each model of the benchmark.

    It is that of `settings` if they have the key, and otherwise the latest run's.
    """
    predicted = sorted((run for run in runs if has_hours(run.trial)), key=start_time)
    latest = {
        own_model.identify(run.trial.factors): run.trial.factors for run in predicted
    }

    def adapt(run: RunMetrics) -> RunMetrics:
        stored = latest[own_model.identify(run.trial.factors)]
        values = {key: stored.get(key) for key in report_settings.KEYS}
        factors = {**run.trial.factors, **values, **(settings or {})}
        return replace(run, trial=replace(run.trial, factors=factors))

    return [adapt(run) if has_hours(run.trial) else run for run in runs]
