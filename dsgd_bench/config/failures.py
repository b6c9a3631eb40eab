"""The [failures] table of a study: its canonical form, and the trials that it adds."""

from collections.abc import Iterable
from typing import Any

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.slowdowns.failures import parse_events
from dsgd_bench.spec.failures import FailuresSpec
from dsgd_bench.spec.trial import Trial


def build_spec(table: dict[str, Any], values: dict[str, Any]) -> FailuresSpec:
    """Return the settings of a `table` as written, given its validated `values`.

    The point of a sweep at which nothing fails is a trial without the table, and the
    spelling of an event does not change a trial's id.

    Raises
    ------
    ConfigError
        If the table gives neither a rate nor events, or an event is malformed.
    """
    if table and not {"mean_seconds", "events"} & table.keys():
        raise ConfigError(
            "the table failures does not say when workers fail: set "
            "failures.mean_seconds or failures.events"
        )
    spec = FailuresSpec(**values)
    if not spec.is_active:
        return FailuresSpec()
    lines = tuple(event.line for event in parse_events(spec.events))
    return structs.replace(spec, events=lines)


def with_baselines(trial: Trial) -> list[Trial]:
    """Return a trial, and its roll-back form if it is a baseline that re-forms."""
    spec = trial.failures
    is_baseline = ALGORITHMS[trial.algorithm.kind].reference
    if not (spec.reforms and spec.checkpoint_seconds and is_baseline):
        return [trial]
    rolling_back = structs.replace(spec, recovery="rollback")
    return [trial, structs.replace(trial, failures=rolling_back)]


def undisturbed(trial: Trial) -> Trial:
    """Return a trial without its failures."""
    return structs.replace(trial, failures=FailuresSpec())


def reject(trials: Iterable[Trial], command: str) -> None:
    """Raise a `ConfigError` if a command that cannot model failures is given some."""
    if any(trial.failures.is_active for trial in trials):
        raise ConfigError(
            f"{command} does not support failures: use a study or a trial without the "
            "table failures, or compare algorithms under them with run or simulate"
        )
