"""``tune.reuse``: the settings of an earlier search, for the trials that it covers.

The study itself stays short. A trial that differs from every searched one, as after a
change of the problem or the rate, keeps the study's settings and is untuned.
"""

from collections.abc import Sequence
from pathlib import Path

from msgspec import structs

from dsgd_bench.config import shipped, tuned
from dsgd_bench.config.sweep import KeyPath, Table, leaves
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import SlowdownSpec, Trial
from dsgd_bench.spec.tuning import SearchRecord


def apply(trials: Sequence[Trial], tables: Table, folder: Path) -> list[Trial]:
    """Return the trials of a study in `folder`, with the settings that it reuses.

    Raises
    ------
    ConfigError
        If ``tune.reuse`` does not name a tuned study.
    """
    name = tuned.tune_options(tables).reuse
    if not name:
        return list(trials)
    try:
        path = shipped.studies().get(name, folder / name)
        searched = tuned.load_study_file(path)
        records = tuned.list_records(searched)
    except ConfigError as error:
        raise ConfigError(f"tune.reuse = {name!r:.80}: {error}") from None
    if not records:
        raise ConfigError(
            f"tune.reuse = {name!r:.80} has no searches: name a file that dsgd-bench "
            "tune has written"
        )
    if _read_unhashed(searched) != _read_unhashed(tables):
        return list(trials)
    return [_with_searched_settings(trial, records) for trial in trials]


def read_defaults(tables: Table, folder: Path) -> Table:
    """Return the values for `open_settings`; empty unless the problem was searched."""
    name = tuned.tune_options(tables).reuse
    try:
        searched = tuned.load_study_file(shipped.studies().get(name, folder / name))
        first = searched["algorithm"][0]["optimizer"]
        default = tuned.list_records(searched)[0].default
        values = {
            "measure.target": searched["measure"]["target"],
            "study.budget": searched["study"]["budget"],
            "optimizer.lr": default["optimizer.lr"],
            "optimizer.momentum": first.get("momentum", 0.0),
        }
    except (ConfigError, LookupError):  # `apply` reports an unusable file
        return {}
    kind = dict(leaves(tables)).get(("optimizer", "kind"), "sgd")
    is_same_problem = searched.get("problem") == tables.get("problem")
    return values if is_same_problem and kind == first.get("kind", "sgd") else {}


def _read_unhashed(tables: Table) -> dict[KeyPath, object]:
    """Return the settings that affect the best rate, but are not in a fingerprint."""
    settings = {("compute", "accumulation"): 1} | dict(leaves(tables))
    prefixes = ("compute", "accumulation"), ("study", "budget")
    return {path: value for path, value in settings.items() if path[:2] in prefixes}


def _with_searched_settings(trial: Trial, records: Sequence[SearchRecord]) -> Trial:
    """Prefer the search under a trial's own slowdown to the undisturbed one."""
    if trial.tuning is not None:
        return trial
    record = _find_record(trial, records)
    if record is None:
        undisturbed = structs.replace(trial, slowdown=SlowdownSpec())
        record = _find_record(undisturbed, records)
        if record is None:
            return trial
        record = record.for_other_slowdown()
    return structs.replace(tuned.with_settings(trial, record.chosen), tuning=record)


def _find_record(trial: Trial, records: Sequence[SearchRecord]) -> SearchRecord | None:
    """Return the search that began with this trial, on any number of nodes."""
    values = trial.flat()
    for record in records:
        if any(values.get(key) != record.default.get(key) for key in record.chosen):
            continue
        chosen = tuned.with_settings(trial, record.chosen)
        for nodes in {0, trial.nodes}:
            placed = structs.replace(chosen, nodes=nodes)
            if tuned.fingerprint(placed) == record.fingerprint:
                return record
    return None
