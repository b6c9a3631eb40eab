"""Former names of algorithm settings, such as OSGP's ``biased``.

A study may use either name and gets the same trials. An algorithm declares its former
settings in `Facts.former_settings`, as conversions to the current ones.
"""

from collections.abc import Mapping
from typing import Any

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.schema import Keys, read_value
from dsgd_bench.spec.trial import AlgorithmSpec


def convert_table(kind: str, table: Mapping[str, Any]) -> dict[str, Any]:
    """Return an ``[algorithm]`` table with former settings replaced by current ones.

    Raises
    ------
    ConfigError
        If the table gives a setting under both names, or a former boolean setting has
        a value of another type.
    """
    algorithm = ALGORITHMS[kind]
    for name in equivalent_switches(kind, {}).keys() & table.keys():
        read_value(table[name], bool, f"algorithm.{name}")
    for name, convert in algorithm.former_settings.items():
        if name in table and (duplicates := convert(table[name]).keys() & table.keys()):
            raise ConfigError(
                f"algorithm.{name} is the former name of algorithm.{min(duplicates)}, "
                "and both are given: remove one of them"
            )
    return algorithm.convert_legacy_settings(table)


def equivalent_switches(kind: str, settings: Mapping[str, Any]) -> dict[str, bool]:
    """Return the former boolean settings that are equivalent to `settings`."""
    if kind not in list(ALGORITHMS):  # looking up a plug-in would import it
        return {}
    algorithm = ALGORITHMS[kind]
    defaults = {name: default for name, (_, default) in algorithm.settings.items()}
    current = (defaults | dict(settings)).items()
    return {
        name: value
        for name, convert in algorithm.former_settings.items()
        for value in (False, True)
        if convert(value).items() <= current
    }


def flat_switches(kind: str, settings: Mapping[str, Any]) -> dict[str, bool]:
    """Return `equivalent_switches` under their dotted names, to extend `Trial.flat`."""
    return {
        f"algorithm.{name}": enabled
        for name, enabled in equivalent_switches(kind, settings).items()
    }


def switch_keys() -> Keys:
    """Return the dotted names of all former boolean settings, for ``[[exclude]]``."""
    return {
        name: (bool, enabled)
        for kind in ALGORITHMS
        for name, enabled in flat_switches(kind, {}).items()
    }


def with_former_switches(
    kind: str, settings: Mapping[str, Any]
) -> AlgorithmSpec | None:
    """Return the algorithm spec with its former boolean settings.

    The result is None if they all have their defaults. Labels omit default values, so
    the label is then the same under either name.
    """
    defaults = equivalent_switches(kind, {})
    changed = {
        name: value
        for name, value in equivalent_switches(kind, settings).items()
        if value != defaults.get(name)
    }
    if not changed:
        return None
    algorithm = ALGORITHMS[kind]
    replaced = algorithm.convert_legacy_settings(changed)
    kept = {name: value for name, value in settings.items() if name not in replaced}
    return AlgorithmSpec(kind, kept | changed, rule=algorithm.rule)


def are_used(tables: Mapping[str, Any]) -> bool:
    """Return whether the tables of a study use a former setting."""
    algorithms = tables.get("algorithm", [])
    alternatives = [algorithms] if isinstance(algorithms, Mapping) else algorithms
    names = {name for table in alternatives for name in table}
    kinds = [table.get("kind") for table in alternatives]
    swept = [
        kind
        for value in kinds
        for kind in (value if isinstance(value, list) else [value])
    ]
    return any(names & equivalent_switches(str(kind), {}).keys() for kind in swept)
