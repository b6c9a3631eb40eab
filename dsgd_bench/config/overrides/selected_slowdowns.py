"""Selection of a study's conditions with ``--set slowdown.kind=...``.

A kind that the study has keeps its own tables, and a new kind takes the place of each.
A table then keeps only the settings that its kind uses.
"""

from typing import Any

from dsgd_bench.config import sweep
from dsgd_bench.config.sweep import Table
from dsgd_bench.slowdowns import KINDS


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
    selected = []
    for kind in kinds:
        own = [entry for entry in entries if kind in _kinds(entry)]
        merged = [sweep.merge(x, changed | {"kind": kind}) for x in own or entries]
        dropped = _unused_keys(kind) - unused
        cleaned = [{k: v for k, v in x.items() if k not in dropped} for x in merged]
        selected += [each for each in cleaned if "factor" in each] or cleaned
    return selected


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
