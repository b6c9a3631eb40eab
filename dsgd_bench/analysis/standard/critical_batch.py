"""Choice of the critical batch, and of the other report settings, for stored runs.

They affect no measurement, so they are not part of a trial's id, and can be replaced in
loaded runs. Those come with the values of their folder's `trace.benchmark_record`, or
else with those of the command that ran them.
"""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.metrics.run_record import RunMetrics, start_time
from dsgd_bench.analysis.standard.trial_kinds import has_hours
from dsgd_bench.config import report_settings
from dsgd_bench.config.report_settings import ReportSettings
from dsgd_bench.config.standard import job_units, own_model


def check_applicable(settings: ReportSettings, runs: Sequence[RunMetrics]) -> None:
    """Raise a `ConfigError` if the given settings do not apply to the runs."""
    if not (predicted := [run.trial for run in runs if has_hours(run.trial)]):
        report_settings.reject_without_hours(settings)
    for trial in sorted(predicted, key=lambda trial: -trial.ranks):
        batch = trial.factors["problem.batch"]
        report_settings.check_job(settings, trial.factors, trial.ranks, batch)


def with_settings(run: RunMetrics, settings: ReportSettings) -> RunMetrics:
    """Return a run with `settings` in place of its own values."""
    factors = job_units.override(run.trial.factors, settings)
    return replace(run, trial=replace(run.trial, factors=factors))


def with_critical_batch(
    runs: Sequence[RunMetrics], settings: ReportSettings | None = None
) -> list[RunMetrics]:
    """Return the runs with one value of each setting for each model of the benchmark.

    It is that of `settings` if they have the key, and otherwise the latest run's. A
    batch that was counted in another unit than the latest keeps its own values.
    """
    of_model, of_batch = {}, {}
    for run in sorted((run for run in runs if has_hours(run.trial)), key=start_time):
        factors = run.trial.factors
        model = own_model.identify(factors)
        of_model[model, job_units.counts_tokens(factors)] = factors
        of_batch[model, factors["problem.batch"]] = factors

    def adapt(run: RunMetrics) -> RunMetrics:
        model = own_model.identify(run.trial.factors)
        same_batch = of_batch[model, run.trial.factors["problem.batch"]]
        stored = of_model[model, job_units.counts_tokens(same_batch)]
        values = {key: stored.get(key) for key in report_settings.KEYS}
        return with_settings(with_settings(run, values), settings or {})

    return [adapt(run) if has_hours(run.trial) else run for run in runs]
