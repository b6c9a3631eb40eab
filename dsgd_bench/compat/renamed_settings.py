"""Former names of study keys, algorithms, codecs and flags.

A former name is converted where it enters the program, so the rest of the code sees
only current names. Stored data keeps the former names, and trial ids are hashes of that
form; results therefore do not depend on which name a study uses.

The settings of a plug-in belong to the plug-in and are never converted.
"""

import functools
import inspect
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Literal, TypeVar

from dsgd_bench.errors import ConfigError

# Every table maps a former name to the current one.

ALGORITHM_NAMES = {
    "allreduce-coded": "allreduce-compressed",
    "sgp-coded": "sgp-compressed",
    "adpsgd-coded": "adpsgd-quantized",
}

CODEC_NAMES = {"top": "topk", "half": "fp16", "whole": "none"}

FormerCodecName = Literal["top", "half", "whole"]

ALGORITHM_SETTINGS = {"share": "density"}

COMPRESSING_ALGORITHMS = frozenset(
    {"allreduce-compressed", "choco", "ef21", "sgp-compressed", "sparta"}
)
"""The built-in algorithms to which `ALGORITHM_SETTINGS` and `CODEC_NAMES` apply."""

LINK_FIELDS = {"rate": "bandwidth"}
NETWORK_FIELDS = {"far": "inter_node", "near": "intra_node"}
MEASURE_FIELDS = {"copies": "snapshots"}

STUDY_KEYS: dict[str, Mapping[str, str]] = {
    "measure": MEASURE_FIELDS,
    "slowdown.links": LINK_FIELDS,
    "network": NETWORK_FIELDS,
    "network.allreduce": LINK_FIELDS,
    "network.update.codecs": CODEC_NAMES,
    **{
        f"network.{link}{table}": LINK_FIELDS
        for link in ("inter_node", "intra_node")
        for table in (
            "",
            ".operations.get",
            ".operations.put",
            ".operations.fetch",
            ".operations.accumulate",
            ".operations.word",
        )
    },
}
"""Renamed keys of a study file, by the current dotted name of their table."""

MACHINE_KEYS: dict[str, Mapping[str, str]] = {"links": LINK_FIELDS}
"""Renamed keys of a machine file, by the name of their table."""

FLAGS = {
    "--until-told": "--until-significant",
    "--rate": "--bandwidth",
    "--gradient": "--gradient-time",
}

CONDITIONS = {
    "rate": "bandwidth",
    "link_rate": "link_bandwidth",
    "gradient": "gradient_time",
}
"""Renamed fields of `Conditions`, which are also the axes of ``recommend --map``."""

_T = TypeVar("_T")


def former_name(name: str, renamed: Mapping[str, str]) -> str:
    """Return the former name of `name` in one of the tables, or else `name`."""
    return next((old for old, new in renamed.items() if new == name), name)


def with_current_keys(
    table: Mapping[str, _T], renamed: Mapping[str, str], prefix: str = ""
) -> dict[str, _T]:
    """Return a table with its former keys replaced, in the same order.

    Raises
    ------
    ConfigError
        If it has a key under both names. The message puts `prefix` before the keys.
    """
    for old, new in renamed.items():
        if old in table and new in table:
            raise ConfigError(duplicate_name_message(prefix + old, prefix + new))
    return {renamed.get(key, key): value for key, value in table.items()}


def with_former_keys(
    table: Mapping[str, _T], renamed: Mapping[str, str]
) -> dict[str, _T]:
    """Return a table with its renamed keys under their former names."""
    return {former_name(key, renamed): value for key, value in table.items()}


def duplicate_name_message(old: str, new: str) -> str:
    """Return the error message for a value that is given under both of its names."""
    return f"{old} is the former name of {new}, and both are given: remove one of them"


# ---------------------------------------------------------------- files and overrides


def current_tables(
    value: Any, keys: Mapping[str, Mapping[str, str]] = STUDY_KEYS, prefix: str = ""
) -> Any:
    """Return nested tables with all former `keys` replaced.

    Raises
    ------
    ConfigError
        If a table has a key under both names.
    """
    if isinstance(value, list):
        return [current_tables(item, keys, prefix) for item in value]
    if not isinstance(value, dict):
        return value
    table = with_current_keys(value, keys.get(prefix[:-1], {}), prefix)
    return {
        key: current_tables(item, keys, f"{prefix}{key}.")
        for key, item in table.items()
    }


@functools.cache
def current_key(name: str) -> str:
    """Return the current form of a dotted study key, such as ``network.far.rate``."""
    parts: list[str] = []
    for part in name.split("."):
        parts.append(STUDY_KEYS.get(".".join(parts), {}).get(part, part))
    return ".".join(parts)


@functools.cache
def former_key(name: str) -> str:
    """Return the former form of a dotted study key; the inverse of `current_key`."""
    parts = name.split(".")
    return ".".join(
        former_name(part, STUDY_KEYS.get(".".join(parts[:depth]), {}))
        for depth, part in enumerate(parts)
    )


# ---------------------------------------------------------------- algorithms


def current_algorithm(
    kind: str, settings: Mapping[str, Any]
) -> tuple[str, dict[str, Any]]:
    """Return the current name and settings of an algorithm.

    Raises
    ------
    ConfigError
        If a setting is given under both names.
    """
    kind = ALGORITHM_NAMES.get(kind, kind)
    if kind not in COMPRESSING_ALGORITHMS:
        return kind, dict(settings)
    current = with_current_keys(settings, ALGORITHM_SETTINGS, "algorithm.")
    if isinstance(codec := current.get("codec"), str):
        current["codec"] = CODEC_NAMES.get(codec, codec)
    return kind, current


def former_algorithm(
    kind: str, settings: Mapping[str, Any]
) -> tuple[str, dict[str, Any]]:
    """Return the former name and settings of an algorithm, as they are stored."""
    former = dict(settings)
    if kind in COMPRESSING_ALGORITHMS:
        former = with_former_keys(settings, ALGORITHM_SETTINGS)
        if "codec" in former:
            former["codec"] = former_name(former["codec"], CODEC_NAMES)
    return former_name(kind, ALGORITHM_NAMES), former


def is_affected(kind: str) -> bool:
    """Return whether an algorithm, or one of its settings, has a former name."""
    return kind in COMPRESSING_ALGORITHMS or kind in ALGORITHM_NAMES.values()


def former_trial_values(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values of `Trial.flat` with former keys, algorithm and codec."""
    return _convert_trial_values(values, former_key, former_algorithm)


def current_trial_values(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the inverse of `former_trial_values`."""
    return _convert_trial_values(values, current_key, current_algorithm)


def _convert_trial_values(
    values: Mapping[str, Any],
    convert_key: Callable[[str], str],
    convert_algorithm: Callable[[str, Mapping[str, Any]], tuple[str, dict[str, Any]]],
) -> dict[str, Any]:
    prefix = "algorithm."
    kind, settings = convert_algorithm(
        values["algorithm.kind"],
        {k.removeprefix(prefix): v for k, v in values.items() if k.startswith(prefix)},
    )
    algorithm = iter((settings | {"kind": kind}).items())
    converted = {}
    for key, value in values.items():  # in the same order
        if key.startswith(prefix):
            name, setting = next(algorithm)
            converted[prefix + name] = setting
        else:
            converted[convert_key(key)] = value
    return converted


def store_codec_costs(trial: dict[str, Any]) -> None:
    """Rename the codecs in the nested tables of a trial to their former names."""
    update = (trial.get("network") or {}).get("update", {})
    if "codecs" in update:
        update["codecs"] = with_former_keys(update["codecs"], CODEC_NAMES)


class FormerKeyTable(dict[Any, _T]):
    """A table by codec, setting or study key, which also finds the former names."""

    def __missing__(self, name: Any) -> _T:
        table, dot, key = str(name).rpartition(".")
        key = (CODEC_NAMES | ALGORITHM_SETTINGS).get(key, key)
        for current in (current_key(str(name)), table + dot + key):
            if current in self:
                return self[current]
        raise KeyError(name)

    def get(self, name: Any, default: Any = None, /) -> Any:
        """Return the value of a current or former key, or else `default`."""
        try:
            return self[name]
        except KeyError:
            return default


# ---------------------------------------------------------------- Python names


def with_keywords(
    signature: inspect.Signature, names: Iterable[str]
) -> inspect.Signature:
    """Return a signature with additional optional keywords."""
    added = [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None)
        for name in names
    ]
    parameters = sorted([*signature.parameters.values(), *added], key=lambda p: p.kind)
    return signature.replace(parameters=parameters)
