"""Overrides of a study with several algorithms or slowdowns.

A setting applies to the alternatives that have it, and is an error only if none has.
"""

from typing import Any

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.sweep import Table
from dsgd_bench.slowdowns import KINDS
from dsgd_bench.spec import schema


def with_added_algorithms(tables: Table, overrides: Table) -> Table:
    """Return `tables` with ``benchmark.add`` turned into [[algorithm]] tables.

    The tables already have the `overrides`, whose settings the new kinds get too.
    """
    table = tables.get("benchmark")
    if not (isinstance(table, dict) and "add" in table):
        return tables
    kinds = schema.read_value(_as_list(table["add"]), tuple[str, ...], "benchmark.add")
    changed = overrides.get("algorithm")
    settings = changed if isinstance(changed, dict) else {}
    added = [settings | {"kind": kind} for kind in kinds]
    return tables | {
        "benchmark": {key: value for key, value in table.items() if key != "add"},
        "algorithm": [*_as_list(tables.get("algorithm", [])), *added],
    }


def without_foreign_settings(tables: Table, overrides: Table) -> Table:
    """Return overridden `tables` whose kinds keep only the overrides that they have."""
    for section in ("algorithm", "slowdown"):
        changed, entries = overrides.get(section), _as_list(tables.get(section))
        if not (changed and all(isinstance(x, dict) for x in (changed, *entries))):
            continue
        kinds = {str(kind) for entry in entries for kind in _kinds_of(entry)}
        own = {kind: changed.keys() & _settings_of(section, kind) for kind in kinds}
        foreign = {kind: set().union(*own.values()) - own[kind] for kind in kinds}
        if any(foreign.values()):
            parts = [part for entry in entries for part in _split(entry, foreign)]
            tables = tables | {section: parts}
    return tables


def _split(entry: Table, foreign: dict[str, set[str]]) -> list[Table]:
    """Return a table, or one for each of its kinds without their `foreign` keys."""
    if not any(foreign[str(kind)] & entry.keys() for kind in _kinds_of(entry)):
        return [entry]
    return [
        {k: v for k, v in entry.items() if k not in foreign[str(kind)]} | {"kind": kind}
        for kind in _kinds_of(entry)
    ]


def _settings_of(section: str, kind: str) -> set[str]:
    registry = ALGORITHMS if section == "algorithm" else KINDS
    return set(registry[kind].settings) if kind in registry else set()


def _kinds_of(entry: Table) -> list[Any]:
    return _as_list(entry.get("kind", "none"))


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
