"""The conditions of a study: everything in a trial but its algorithm and its seed."""

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import Trial

PREFERRED_KEYS = ("ranks", "network.name", "problem.kind", "slowdown.factor")
"""The keys by which `when` tells conditions apart, if they suffice."""


def condition_of(trial: Trial) -> dict[str, Any]:
    """Return the values of a trial that do not belong to its algorithm or its seed."""
    return {
        key: value
        for key, value in trial.flat().items()
        if not key.startswith(("algorithm.", "optimizer.", "seed", "repeat"))
    }


def distinguishing_keys(conditions: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return few keys whose values select each condition and no other.

    Raises
    ------
    ConfigError
        If two conditions differ only in keys that one of them does not set.
    """
    distinct = list({repr(condition): condition for condition in conditions}.values())

    def suffice(keys: Sequence[str]) -> bool:
        return not any(
            all(one.get(key) in (None, other.get(key)) for key in keys)
            for one in distinct
            for other in distinct
            if one is not other
        )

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
