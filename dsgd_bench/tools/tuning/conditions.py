"""The conditions of a study: everything in a trial but its algorithm and its seed."""

from collections import Counter, defaultdict
from collections.abc import Hashable, Mapping, Sequence
from typing import Any

from dsgd_bench.config import naming
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import Trial

PREFERRED_KEYS = (
    "ranks",
    "network.name",
    "problem.kind",
    "slowdown.factor",
    "compute.parameters",
)
"""The keys by which `when` tells conditions apart, if they suffice."""

MAX_LABEL_CHARACTERS = 60
"""Length at which a key and its value are cut in a label, as tables may be long."""


def condition_of(trial: Trial) -> dict[str, Any]:
    """Return the values of a trial other than its algorithm, failures and seed."""
    return {
        key: value
        for key, value in trial.flat().items()
        if not key.startswith(
            ("algorithm.", "optimizer.", "failures.", "seed", "repeat")
        )
    }


def condition_labels(trials: Sequence[Trial]) -> list[str]:
    """Return a label for each trial's condition; it is empty if there is only one.

    Raises
    ------
    ConfigError
        See `distinguishing_keys`.
    """
    conditions = [condition_of(trial) for trial in trials]
    keys = distinguishing_keys(conditions)
    labels = [
        ", ".join(dict.fromkeys(_label(trial, key) for key in keys)) for trial in trials
    ]
    if len(set(labels)) == len(set(map(repr, conditions))):
        return labels
    return [", ".join(_assignment(trial, key) for key in keys) for trial in trials]


def _label(trial: Trial, key: str) -> str:
    """Describe one key of a condition in the words of progress lines and reports."""
    if key == "ranks":
        return f"{trial.mpi_ranks} ranks"
    if key == "ranks_per_worker":
        size = trial.ranks_per_worker
        return f"groups of {size}" if size > 1 else "no groups"
    if key == "network.name" and trial.network is not None:
        return trial.network.name
    if key.startswith("slowdown."):
        label = naming.slowdown_label(trial)
        return "no slowdown" if label == "none" else label
    return _assignment(trial, key)


def _assignment(trial: Trial, key: str) -> str:
    return f"{key} = {trial.flat().get(key)}"[:MAX_LABEL_CHARACTERS]


def _values(condition: Mapping[str, Any], keys: Sequence[str]) -> Hashable:
    values = map(condition.get, keys)
    return tuple(v if isinstance(v, int | float) else repr(v) for v in values)


def distinguishing_keys(conditions: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return few keys whose values select each condition and no other.

    Raises
    ------
    ConfigError
        If two conditions differ only in keys that one of them does not set.
    """
    distinct = list({repr(condition): condition for condition in conditions}.values())

    def suffice(keys: Sequence[str]) -> bool:
        # A `when` has only the keys that its condition sets.
        selectors = defaultdict(list)
        for one in distinct:
            selectors[tuple(k for k in keys if one.get(k) is not None)].append(one)
        for given, selected in selectors.items():
            matches = Counter(_values(other, given) for other in distinct)
            if any(matches[_values(one, given)] > 1 for one in selected):
                return False
        return True

    varying = {
        key for one in distinct for key in one if one[key] != distinct[0].get(key)
    } | {key for key in distinct[0] if any(key not in one for one in distinct)}
    keys = sorted(varying, key=lambda key: (key not in PREFERRED_KEYS, key))
    if not suffice(keys):
        raise ConfigError(
            f"two conditions differ only in whether they set {' or '.join(keys)}, so a "
            "tuned study could not tell them apart: tune them as separate studies"
        )
    for key in reversed(list(keys)):
        if suffice(fewer := [other for other in keys if other != key]):
            keys = fewer
    return keys
