"""Conversion of the tables and overrides of a study that uses former names.

The names are listed in `compat.renamed_settings`. Most are converted before the tables
are merged and expanded. The settings of an algorithm are converted per trial, because
one table may sweep built-in algorithms and plug-ins, whose settings keep their names.
"""

from collections.abc import Container, Iterator
from typing import Any

from dsgd_bench.compat import renamed_settings
from dsgd_bench.compat.renamed_settings import (
    ALGORITHM_NAMES,
    ALGORITHM_SETTINGS,
    CODEC_NAMES,
    COMPRESSING_ALGORITHMS,
)
from dsgd_bench.config import sweep
from dsgd_bench.config.sweep import Table

OTHER_NAME = ALGORITHM_SETTINGS | {new: old for old, new in ALGORITHM_SETTINGS.items()}
"""Either name of a renamed algorithm setting -> its other name."""


def convert(tables: Table) -> Table:
    """Return a study's tables with current keys and algorithm names.

    Raises
    ------
    ConfigError
        If a table has a key under both names.
    """
    converted: Table = renamed_settings.current_tables(tables)
    for table in _algorithm_tables(converted):
        if "kind" in table:
            table["kind"] = _current_kinds(table["kind"])
    return converted


def are_used(tables: Table) -> bool:
    """Return whether the tables of a study, or its overrides, use a former name."""
    converted = convert(tables)
    kinds = [kind for table in _algorithm_tables(tables) for kind in _kinds(table)]
    return (
        list(_paths(tables)) != list(_paths(converted))
        or any(kind in ALGORITHM_NAMES for kind in kinds)
        or any(map(_has_former_setting, _algorithm_tables(converted)))
    )


def without_overridden_settings(tables: Table, overrides: Table) -> Table:
    """Return `tables` without the settings that `overrides` gives by another name."""
    changed = overrides.get("algorithm")
    if not isinstance(changed, dict):
        return tables
    tables = convert(tables)  # a copy
    for table in _algorithm_tables(tables):
        if COMPRESSING_ALGORITHMS.issuperset(_kinds(table | changed)):
            for name in changed.keys() & OTHER_NAME.keys():
                table.pop(OTHER_NAME[name], None)
    return tables


def zipped_path(path: sweep.KeyPath, swept: Container[sweep.KeyPath]) -> sweep.KeyPath:
    """Return a key of ``study.zip`` under the name by which it is swept."""
    path = tuple(renamed_settings.current_key(".".join(path)).split("."))
    other = ("algorithm", OTHER_NAME.get(path[-1], ""))
    is_alias = path[0] == "algorithm" and path not in swept and other in swept
    return other if is_alias else path


def exclusion_values(name: str, values: list[Any]) -> list[Any]:
    """Return the values that a condition of ``[[exclude]]`` matches."""
    if name == "algorithm.kind":
        return list(_current_kinds(values))
    if name == "algorithm.codec":  # a plug-in keeps the former name
        return values + [new for old, new in CODEC_NAMES.items() if old in values]
    return values


def _has_former_setting(table: Table) -> bool:
    kinds = _kinds(table)
    if kinds and COMPRESSING_ALGORITHMS.isdisjoint(kinds):
        return False
    codecs = map(str, _as_list(table.get("codec")))
    return not (
        ALGORITHM_SETTINGS.keys().isdisjoint(table)
        and CODEC_NAMES.keys().isdisjoint(codecs)
    )


def _paths(value: Any, path: sweep.KeyPath = ()) -> Iterator[sweep.KeyPath]:
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _paths(item, (*path, key))
    elif isinstance(value, list):
        for item in value:
            yield from _paths(item, path)
    else:
        yield path


def _algorithm_tables(tables: Table) -> list[Table]:
    return [
        table for table in _as_list(tables.get("algorithm")) if isinstance(table, dict)
    ]


def _kinds(table: Table) -> list[str]:
    return [str(kind) for kind in _as_list(table.get("kind", []))]


def _current_kinds(value: Any) -> Any:
    if isinstance(value, list):
        return [_current_kinds(item) for item in value]
    return ALGORITHM_NAMES.get(value, value) if isinstance(value, str) else value


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
