"""Study keys that affect only a report, and can thus be changed for stored results."""

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd_bench.config import sweep
from dsgd_bench.config.standard import own_model
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import schema
from dsgd_bench.spec.benchmark import REPORT_FIELDS, BenchmarkSpec
from dsgd_bench.spec.trial import Study, Trial

ReportSettings = Mapping[str, float | None]
"""Values by dotted key; None selects the default instead of the stored value."""

KEYS = {f"benchmark.{name}": name for name in REPORT_FIELDS}
"""The field of `BenchmarkSpec` for each key."""


class ModelSettings(dict[str, float | None]):
    """The settings of a study, which leave other models in its folder as they are."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(of_benchmark(trial.benchmark) if trial.benchmark else {})
        self.model = own_model.identify(trial.flat())


def select(settings: ReportSettings, trial: own_model.Settings) -> ReportSettings:
    """Return the `settings` if they apply to a trial's model, and otherwise none."""
    if isinstance(settings, ModelSettings):
        return settings if settings.model == own_model.identify(trial) else {}
    return settings


def reject_without_hours(settings: ReportSettings) -> None:
    """Raise a `ConfigError` if any key is given; for results that have no hours."""
    if given := [key for key, value in settings.items() if value]:
        raise ConfigError(
            f"{given[0]} applies only to the standard benchmark from version 2 on, "
            "which predicts hours: remove it, or run the study standard"
        )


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
                f"{' or '.join(KEYS)}"
            )
        settings[key] = schema.read_value(value, REPORT_FIELDS[KEYS[key]], key)
    return settings


def of_study(study: Study) -> ReportSettings:
    """Return the settings of a study, for the report of a command that runs it."""
    return ModelSettings(study.trials[0]) if study.trials else {}


def of_benchmark(spec: BenchmarkSpec) -> ReportSettings:
    """Return the settings of a ``[benchmark]`` table."""
    return {key: getattr(spec, name) for key, name in KEYS.items()}
