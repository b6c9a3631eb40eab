"""Overrides of ``study.budget``.

A trial ends at the first of its limits, so a limit that remains can defeat the one that
the user sets. Users cannot edit a shipped study, and an override therefore replaces its
whole budget. A user's own study keeps its other limits, and a warning names them.
"""

from collections.abc import Sequence
from typing import Any

from dsgd_bench.config import sweep
from dsgd_bench.config.sweep import Table
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.spec.trial import DECAYING_SCHEDULES, Trial


def given_limits(tables: Table) -> Table:
    """Return the ``study.budget`` of a study or of overrides; empty if it has none."""
    study = tables.get("study")
    budget = study.get("budget") if isinstance(study, dict) else None
    return budget if isinstance(budget, dict) else {}


def without_replaced_limits(tables: Table, overrides: Table, *, shipped: bool) -> Table:
    """Return overridden `tables` without the limits and zips that no longer apply."""
    given, budget = given_limits(overrides), given_limits(tables)
    if not given:
        return tables
    if shipped:
        kept = given.keys() | _needed_limits(tables, given)
        budget = {key: value for key, value in budget.items() if key in kept}
    study = tables["study"] | {"budget": budget}
    if "zip" not in overrides["study"] and isinstance(zips := study.get("zip"), list):
        study["zip"] = [_without_fixed_limits(keys, budget) for keys in zips]
    return tables | {"study": study}


def warn_of_other_limits(trials: Sequence[Trial], overrides: Table) -> None:
    """Name the limits that can end a trial before the budget of `overrides` does."""
    given = given_limits(overrides)
    if not given or environment.launcher_rank():
        return
    budget = trials[0].budget
    others = [
        f"study.budget.{key} = {getattr(budget, key):g}"
        for key in budget.__struct_fields__
        if key not in given and getattr(budget, key)
    ]
    if others:
        printing.print_stderr(
            f"dsgd-bench: warning: the study also has {' and '.join(others)}, and a "
            "trial ends at the first limit that it reaches: override every limit for "
            "longer trials"
        )


def _needed_limits(tables: Table, given: Table) -> set[str]:
    """Return the limits without which a study's other tables would be rejected."""
    failures = sweep.alternatives(tables.get("failures", {}))
    if any(map(_reforms_at_random, failures)):
        return {"seconds"}
    return set(given_limits(tables)) if lacks_steps(tables, given) else set()


def lacks_steps(tables: Table, limits: Table | None = None) -> bool:
    """Return whether a budget has only seconds, although a schedule needs its steps."""
    sections = {name: tables.get(name, {}) for name in ("optimizer", "algorithm")}
    is_timed = (limits or given_limits(tables)).keys() == {"seconds"}
    return is_timed and _needs_steps(sections)


def _reforms_at_random(table: Any) -> bool:
    is_random = isinstance(table, dict) and table.get("mean_seconds")
    return bool(is_random) and table.get("recovery") != "rollback"


def _needs_steps(value: Any, name: str = "") -> bool:
    """Return whether nested tables have a schedule that is as long as the budget."""
    if isinstance(value, list):
        return any(_needs_steps(each, name) for each in value)
    if not isinstance(value, dict):
        return False
    if name != "schedule":
        return any(_needs_steps(each, key) for key, each in value.items())
    kinds = value.get("kind")
    decays = any(
        kind in list(DECAYING_SCHEDULES)
        for kind in (kinds if isinstance(kinds, list) else [kinds])
    )
    return bool(decays or value.get("warmup_fraction")) and not value.get("length")


def _without_fixed_limits(keys: Any, budget: Table) -> Any:
    """Return a group of zipped keys without the limits that are no longer swept."""

    def is_fixed(key: Any) -> bool:
        table, _, limit = str(key).removeprefix("study.").partition(".")
        return table == "budget" and not isinstance(budget.get(limit), list)

    return [k for k in keys if not is_fixed(k)] if isinstance(keys, list) else keys
