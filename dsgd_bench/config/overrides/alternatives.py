"""Overrides of a study with several algorithms or slowdowns.

A setting applies to the alternatives that have it, and is an error only if none has.

With ``--set slowdown.kind=...``, a kind that the study has keeps its own tables, and a
new kind takes the place of each. A table then keeps only the settings that its kind
uses.
"""

from typing import Any

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import sweep
from dsgd_bench.config.sweep import Table, as_list
from dsgd_bench.slowdowns import KINDS
from dsgd_bench.spec import schema


def with_added_algorithms(tables: Table, overrides: Table) -> Table:
    """Return `tables` with ``benchmark.add`` turned into [[algorithm]] tables.

    The tables already have the `overrides`, whose settings the new kinds get too.
    An entry is a kind, or a table with a kind and settings for it alone.
    """
    table = tables.get("benchmark")
    if not (isinstance(table, dict) and "add" in table):
        return tables
    changed = overrides.get("algorithm")
    settings = changed if isinstance(changed, dict) else {}
    added = []
    for entry in as_list(table["add"]):
        own = entry if isinstance(entry, dict) else {"kind": entry}
        schema.read_value(own.get("kind"), str, "the kind in benchmark.add")
        added.append(sweep.merge(settings, own))
    tables = tables | {
        "benchmark": {key: value for key, value in table.items() if key != "add"},
        "algorithm": [*as_list(tables.get("algorithm", [])), *added],
    }
    if not tables["benchmark"] and "size" not in tables:  # it is an ordinary study
        del tables["benchmark"]
    forms = tables.get("forms")
    if isinstance(forms, dict) and (forms.get("contenders") or forms.get("best_only")):
        kinds = [*as_list(forms.get("always", [])), *(x["kind"] for x in added)]
        tables["forms"] = forms | {"always": kinds}
    return tables


def without_foreign_settings(tables: Table, overrides: Table) -> Table:
    """Return overridden `tables` whose kinds keep only the overrides that they have."""
    for section in ("algorithm", "slowdown"):
        changed, entries = overrides.get(section), as_list(tables.get(section))
        if not (changed and all(isinstance(x, dict) for x in (changed, *entries))):
            continue
        kinds = {str(kind) for entry in entries for kind in _kinds_of(entry)}
        own = {kind: changed.keys() & _settings_of(section, kind) for kind in kinds}
        foreign = {kind: set().union(*own.values()) - own[kind] for kind in kinds}
        if any(foreign.values()):
            parts = [part for entry in entries for part in _split(entry, foreign)]
            tables = tables | {section: parts}
    return tables


def with_own_delays(tables: Table, before: Table, overrides: Table) -> Table:
    """Return overridden `tables` whose random delays have their factor of `before`.

    Beside a straggler, ``slowdown.factor`` means that straggler's factor.
    """
    changed, entries = overrides.get("slowdown"), as_list(before.get("slowdown"))
    is_valid = all(isinstance(table, dict) for table in (changed, *entries))
    if not is_valid or "size" in tables:  # a benchmark's names include the factor
        return tables
    kinds = {str(kind) for entry in entries for kind in _kinds_of(entry)}
    others = kinds - {"heavy-tailed"}
    has_straggler = any("factor" in _settings_of("slowdown", kind) for kind in others)
    if not (changed and "factor" in changed and has_straggler) or "kind" in changed:
        return tables
    restored = []
    for entry, table in zip(entries, as_list(tables["slowdown"]), strict=True):
        is_delay = _kinds_of(entry) == ["heavy-tailed"] and "factor" in entry
        restored.append(table | {"factor": entry["factor"]} if is_delay else table)
    return tables | {"slowdown": restored if restored[1:] else restored[0]}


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
    return as_list(entry.get("kind", "none"))


def select_slowdowns(tables: Table, overrides: Table) -> list[Table]:
    """Return the slowdown tables that ``slowdown.kind`` selects, with their overrides.

    Return none if the overrides apply as to any other table: if they name no kind, or
    a key of the slowdown is zipped with another.
    """
    given, changed = tables.get("slowdown", {}), overrides.get("slowdown")
    entries = given if isinstance(given, list) else [given]
    if not all(isinstance(each, dict) for each in (*entries, changed)):
        return []
    if not (changed and "kind" in changed) or _is_zipped(tables, overrides):
        return []
    kinds = _kinds(changed)
    if not all(isinstance(kind, str) for kind in kinds):
        return []  # reported as an error later
    # An override that no kind uses stays, so that it is reported.
    unused = set.intersection(changed.keys() - {"kind"}, *map(_unused_keys, kinds))
    selected: list[Table] = []
    for kind in kinds:
        own = [entry for entry in entries if kind in _kinds(entry)]
        merged = [sweep.merge(x, changed | {"kind": kind}) for x in own or entries]
        dropped = _unused_keys(kind) - unused
        cleaned = [{k: v for k, v in x.items() if k not in dropped} for x in merged]
        complete = [each for each in cleaned if "factor" in each] or cleaned
        selected += complete if own else _without_modeless_copies(complete)
    return selected


def _without_modeless_copies(entries: list[Table]) -> list[Table]:
    """Drop each table that equals another except that it sets no mode."""
    copies = []
    for entry in entries:
        if "mode" in entry:
            copies.append({key: entry[key] for key in entry if key != "mode"})
    return [entry for entry in entries if entry not in copies]


def _kinds(table: Table) -> list[Any]:
    kind = table.get("kind", "none")
    return kind if isinstance(kind, list) else [kind]


def _unused_keys(kind: str) -> set[str]:
    """Return the settings of other kinds that a built-in kind does not have."""
    builtin = {name: set(KINDS[name].settings) for name in list(KINDS)}
    return set().union(*builtin.values()) - builtin[kind] if kind in builtin else set()


def _is_zipped(tables: Table, overrides: Table) -> bool:
    study = sweep.merge(tables.get("study"), overrides.get("study", {}))
    zips = study.get("zip") if isinstance(study, dict) else None
    groups = zips if isinstance(zips, list) else []
    keys = (key for group in groups if isinstance(group, list) for key in group)
    return any(str(key).startswith("slowdown.") for key in keys)
