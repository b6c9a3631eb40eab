"""Study keys that affect only a report, and can thus be changed for stored results."""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import structs

from dsgd_bench.config import sweep
from dsgd_bench.config.standard import job_units
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import schema
from dsgd_bench.spec.benchmark import REPORT_FIELDS, TRIAL_REPORT_FIELDS, BenchmarkSpec
from dsgd_bench.spec.trial import Study

ReportSettings = Mapping[str, Any]
"""Values by dotted key; None selects the default instead of the stored value."""

KEYS = {f"benchmark.{name}": name for name in REPORT_FIELDS}
"""The name in `REPORT_FIELDS` of each key."""


def reject_without_hours(settings: ReportSettings) -> None:
    """Raise a `ConfigError` if any key is given; for results that have no hours."""
    if given := [key for key, value in settings.items() if value]:
        is_trained = given[0] == "benchmark.critical_batch"
        raise ConfigError(
            f"{given[0]} applies only to the standard benchmark from version 2 on, "
            "which predicts hours: remove it, or run the study standard"
            + "; a sweep must train again with --critical-batch"
            * is_trained
        )


def check_job(
    settings: ReportSettings, trial: Mapping[str, Any], ranks: int, batch: int
) -> None:
    """Raise a `ConfigError` unless the settings suit a trial with `batch` per rank."""
    job_units.check_one_length(settings)
    job_units.check_counts(settings, trial, ranks, batch)
    check_max_batch(settings.get("benchmark.max_batch"), ranks, batch)


def check_max_batch(max_batch: float | None, ranks: int, batch: int) -> None:
    """Raise a `ConfigError` unless the limit allows one micro-batch on every rank."""
    if max_batch and max_batch < ranks * batch:
        raise ConfigError(
            f"benchmark.max_batch = {max_batch} is below one micro-batch of {batch} on "
            f"each of {ranks} ranks: set it to at least {ranks * batch}, or use fewer "
            "ranks"
        )


def read_changes(changes: Sequence[str] | Mapping[str, Any]) -> ReportSettings:
    """Return the settings of overrides in the forms that `read_study` accepts.

    Raises
    ------
    ConfigError
        If a value is invalid, or a key affects the trials themselves.
    """
    settings = {}
    for path, value in sweep.leaves(sweep.override({}, changes)):
        if (key := ".".join(path)) not in KEYS:
            raise ConfigError(
                f"{key!r:.80} cannot be changed for stored results: set only "
                f"{', '.join(KEYS)}"
            )
        settings[key] = schema.read_value(value, REPORT_FIELDS[KEYS[key]], key)
    return settings


def read_known(values: Mapping[str, Any]) -> ReportSettings:
    """Return every setting from dotted `values`, or raise a `ConfigError`."""
    settings: dict[str, Any] = dict.fromkeys(KEYS)
    for key, name in KEYS.items():
        if values.get(key) is not None:
            settings[key] = schema.read_value(values[key], REPORT_FIELDS[name], key)
    return settings


def of_study(study: Study) -> ReportSettings:
    """Return the settings of a study; none unless it is a benchmark."""
    return of_table(study.tables["benchmark"]) if "benchmark" in study.tables else {}


def of_table(table: Mapping[str, Any]) -> ReportSettings:
    """Return the settings of a ``[benchmark]`` table."""
    return read_known({key: table.get(name) for key, name in KEYS.items()})


def apply_to_spec(spec: BenchmarkSpec, settings: ReportSettings) -> BenchmarkSpec:
    """Return a trial's benchmark with those of the `settings` that it can store."""
    values = {name: settings.get(f"benchmark.{name}") for name in TRIAL_REPORT_FIELDS}
    return structs.replace(spec, **values)
