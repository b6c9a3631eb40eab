"""``[large_messages]``: an undisturbed condition that moves a large model's bytes."""

import math

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import sweep
from dsgd_bench.config.cells import forms
from dsgd_bench.config.sweep import Table
from dsgd_bench.spec import schema
from dsgd_bench.spec.forms import LargeMessagesSpec
from dsgd_bench.spec.trial import Trial

LARGE_MESSAGES = "large_messages"

SIZE_KEYS = (("compute", "parameters"), ("network", "wire_bytes"))
"""Keys that give all trials their message size, and so replace the condition."""


def read_options(tables: Table) -> LargeMessagesSpec | None:
    """Return the table ``[large_messages]``, if the study has that condition.

    Raises
    ------
    ConfigError
        If it has an unknown key or an invalid value.
    """
    if LARGE_MESSAGES not in tables:
        return None
    options: LargeMessagesSpec = schema.read_value(
        tables[LARGE_MESSAGES], LargeMessagesSpec, LARGE_MESSAGES
    )
    for section, key in SIZE_KEYS:
        for table in sweep.alternatives(tables.get(section)):
            if isinstance(table, dict) and key in table:
                return None
    return options if options.parameters else None


def select_by_overrides(tables: Table, overrides: Table) -> Table:
    """Return overridden tables in which no form or condition defeats an override.

    Overrides that name one algorithm, or slowdowns, get exactly these. Several
    algorithms are rows, with their forms. A gradient time holds for large messages too.
    """
    given = dict(sweep.leaves(overrides))
    dropped = set()
    kinds = given.get(("algorithm", "kind"), [])
    if (
        not isinstance(kinds, list) or len(kinds) == 1
    ) and forms.FORMS not in overrides:
        dropped |= {forms.FORMS, LARGE_MESSAGES}
    if ("slowdown", "kind") in given:
        dropped.add(LARGE_MESSAGES)
    dropped -= overrides.keys()
    if "search" not in tables:  # a tuned study has its forms as algorithm tables
        tables = {key: table for key, table in tables.items() if key not in dropped}
    seconds = given.get(("compute", "seconds"))
    if LARGE_MESSAGES not in tables or (LARGE_MESSAGES, "seconds") in given:
        return tables
    if isinstance(seconds, list):
        return tables | {LARGE_MESSAGES: {"parameters": 0}}
    if isinstance(seconds, int | float) and 0 < seconds < math.inf:
        tables = sweep.merge(tables, {LARGE_MESSAGES: {"seconds": seconds}})
    return tables


def derive_table(
    table: Table, plain: Trial, options: LargeMessagesSpec
) -> Table | None:
    """Return the configuration of `plain` with large messages, if it has one."""
    is_undisturbed = plain.slowdown.kind == "none" and not plain.slowdown.links.label
    communicates = plain.ranks > 1 and not ALGORITHMS[plain.algorithm.kind].control
    if not (is_undisturbed and communicates and plain.compute.mode == "emulated"):
        return None
    changes: Table = {
        "compute": {"parameters": options.parameters, "seconds": options.seconds}
    }
    if options.throttled:
        changes["slowdown"] = {"links": {"bandwidth": options.bandwidth}}
    derived: Table = sweep.merge(table, changes)
    return derived
