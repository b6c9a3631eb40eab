"""Sweeps of environment variables: the lists in a machine file's ``[env]`` table.

Each combination of values is stored in `Trial.env`, so it is part of the trial's id and
is a condition in reports. Variables with a single value belong to the machine only.

``tune``, ``doctor``, ``check`` and ``bench`` use the first value of each list.
``--until-significant`` adds repeats to compare algorithms, but not to compare these
settings.
"""

import itertools
import math
from typing import Any

from msgspec import structs

from dsgd_bench.arrays import rng
from dsgd_bench.config import sweep
from dsgd_bench.errors import ConfigError
from dsgd_bench.host.provenance import SECRET_NAME
from dsgd_bench.io.redaction import redact_credentials
from dsgd_bench.spec import schema
from dsgd_bench.spec.machine import UNSET, Machine
from dsgd_bench.spec.trial import Study


def read_env(table: Any) -> dict[str, str | tuple[str, ...]]:
    """Read an ``[env]`` table, in which ``false`` in a list means `UNSET`.

    Raises
    ------
    ConfigError
        If a value is invalid, or a list may contain a secret.
    """
    # No message quotes a value, which may be a secret.
    if not isinstance(table, dict):
        raise ConfigError('env must be a table: write [env], and then NAME = "value"')
    env: dict[str, str | tuple[str, ...]] = {}
    for name, value in table.items():
        if isinstance(value, dict) or name == "bandwidth":
            home = "into [links]" if name == "bandwidth" else "above the first table"
            raise ConfigError(f"env.{name} is not a variable: move {name} {home}")
        if not isinstance(value, str | list):
            raise ConfigError(f"env.{name} must be a string: put its value in quotes")
        if isinstance(value, list):
            env[name] = _read_list(name, value)
        else:
            env |= schema.read_value({name: value}, dict[str, str], "env")
    return env


def _read_list(name: str, items: list[Any]) -> tuple[str, ...]:
    key = f"env.{name}"
    if not items:
        raise ConfigError(f"{key} is an empty list: give it a value")
    values = [UNSET if item is False else item for item in items]
    if not all(isinstance(x, str) and x.isprintable() for x in (name, *values)):
        raise ConfigError(
            f"{key} must list strings without control characters: put numbers and "
            'switches in quotes ("1", "true"), and write false for an unset variable'
        )
    if SECRET_NAME.search(name) or any(redact_credentials(x) != x for x in values):
        raise ConfigError(
            f"{key} may hold a secret, but swept values are printed in reports: give "
            "it a single value"
        )
    if len(set(values)) < len(values):
        raise ConfigError(f"{key} lists a value twice: remove the duplicate")
    return tuple(values)


def expand(study: Study, machine: Machine) -> Study:
    """Return the study with each trial under every combination of swept variables.

    The trials are shuffled again, so that a drift of the machine favors no setting.
    Simulated trials, and trials that already have their settings, are not multiplied.

    Raises
    ------
    ConfigError
        If there would be too many trials.
    """
    swept = machine.swept_env
    if not swept or any(t.env or t.network is not None for t in study.trials):
        return study
    count = len(study.trials) * math.prod(map(len, swept.values()))
    sweep.check_count(count, "the lists in [env] of the machine file")
    trials = [
        structs.replace(trial, env=dict(zip(swept, values, strict=True)))
        for trial in study.trials
        for values in itertools.product(*swept.values())
    ]
    order = rng.generator(trials[0].seed, "order").permutation(count)
    return structs.replace(study, trials=tuple(trials[i] for i in order))
