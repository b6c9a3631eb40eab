"""``tune.pilot``: the target, the learning rate and the budget that a study omits.

For the problem of ``tune.reuse``, the earlier searches supply them. For any other, the
study is read with provisional values, until `study.pilot` has written its choices into
the tables.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec import structs

from dsgd_bench.config import reused_searches, sweep, tuned
from dsgd_bench.config.overrides import budgets
from dsgd_bench.config.sweep import Table
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import ProblemSpec, Study

TARGET, BUDGET = "measure.target", "study.budget"
LR, MOMENTUM, SCALING = "optimizer.lr", "optimizer.momentum", "optimizer.scaling"

BUDGET_STEPS = 384
"""Default budget, in steps of all-reduce on ``study.reference_ranks``."""

SGD_MOMENTUM = 0.3
"""Default momentum, which is low because stale gradients act like further momentum."""


def list_open(tables: Table) -> list[str]:
    """Return the keys that a study leaves open; none without ``tune.pilot``."""
    options = tables.get(tuned.TUNE)
    if not (isinstance(options, dict) and options.get("pilot") is True):
        return []
    return [
        key
        for key in (TARGET, LR, MOMENTUM, BUDGET)
        if any(_omits(table, key, tables) for table in _list_tables(tables, key))
    ]


def list_for_pilot(study: Study) -> list[str]:
    """Return the open keys that a pilot has yet to choose."""
    keys = [key for key in list_open(study.tables) if key != MOMENTUM]
    if keys and reused_searches.read_defaults(study.tables, study.path.parent):
        return []
    return keys


def fill(tables: Table, folder: Path) -> Table:
    """Return the tables of a study in `folder`, with the values that need no pilot.

    Raises
    ------
    ConfigError
        If ``[tune]`` is invalid, or the study has no reference size.
    """
    if tuned.TUNE not in tables or tuned.SEARCH in tables:
        return tables
    if not tuned.tune_options(tables).pilot:
        return tables
    if defaults := reused_searches.read_defaults(tables, folder):
        return with_values(tables, defaults)
    if any("reference_ranks" not in table for table in _list_tables(tables, BUDGET)):
        raise ConfigError(
            "tune.pilot chooses the rate and the budget for study.reference_ranks, "
            "which is missing: set it to a number of ranks, such as 8"
        )
    global_batch = (
        _read_largest(tables, "study.reference_ranks", 1)
        * _read_largest(tables, "problem.batch", ProblemSpec("").batch)
        * _read_largest(tables, "compute.accumulation", 1)
    )
    budget = {"samples": BUDGET_STEPS * global_batch}
    values = {BUDGET: budget, MOMENTUM: SGD_MOMENTUM, SCALING: "auto"}
    return with_values(_protect_own_optimizers(tables), values)


def close(study: Study) -> Study:
    """Return a study whose tables state the values that its trials were given."""
    return structs.replace(study, tables=fill(study.tables, study.path.parent))


def with_values(tables: Table, values: Mapping[str, Any]) -> Table:
    """Return the tables with values for dotted keys, wherever they omit these keys."""
    for key, value in values.items():
        section, name = key.split(".")
        filled = [
            sweep.merge(table, {name: value}) if _omits(table, key, tables) else table
            for table in _list_tables(tables, key)
        ]
        if filled:
            tables = tables | {section: filled if len(filled) > 1 else filled[0]}
    return tables


def _list_tables(tables: Table, key: str) -> list[Table]:
    """Return the alternative tables that may hold a key; none if they are invalid."""
    section = tables.get(key.partition(".")[0], {})
    listed = section if isinstance(section, list) else [section]
    return listed if all(isinstance(table, dict) for table in listed) else []


def _omits(table: Table, key: str, tables: Table) -> bool:
    if key == MOMENTUM and table.get("kind", "sgd") != "sgd":
        return False
    if key == BUDGET and budgets.lacks_steps(tables):
        return True
    return key.partition(".")[2] not in table


def _read_largest(tables: Table, key: str, default: int) -> int:
    """Return the largest value of an integer key; expansion reports invalid ones."""
    counts = []
    for table in _list_tables(tables, key):
        value = table.get(key.partition(".")[2], default)
        counts += value if isinstance(value, list) else [value]
    valid = [count for count in counts if isinstance(count, int) and count > 0]
    return max(valid, default=default)


def _protect_own_optimizers(tables: Table) -> Table:
    """Keep the defaults from an algorithm that has its own rate or optimizer."""
    general = {name for table in _list_tables(tables, LR) for name in table}
    algorithms = []
    for algorithm in _list_tables(tables, "algorithm.optimizer"):
        own, neutral = algorithm.get("optimizer"), dict[str, Any]()
        if not isinstance(own, dict):
            algorithms.append(algorithm)
            continue
        if "lr" in own and "scaling" not in general:
            neutral["scaling"] = "linear"
        if own.get("kind", "sgd") != "sgd" and "momentum" not in general:
            neutral["momentum"] = 0.0
        algorithms.append(algorithm | {"optimizer": neutral | own})
    return tables | {"algorithm": algorithms} if algorithms else tables
