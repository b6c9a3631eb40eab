"""``[large_messages]``: an undisturbed condition that moves a large model's bytes."""

import math
from collections import defaultdict
from collections.abc import Sequence
from functools import partial

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import sweep
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.rivals import forms, search_fit, shipped_searches
from dsgd_bench.config.sweep import Table
from dsgd_bench.spec import schema
from dsgd_bench.spec.forms import LargeMessagesSpec
from dsgd_bench.spec.own_batch import ACCUMULATION
from dsgd_bench.spec.trial import BudgetSpec, Trial

LARGE_MESSAGES = "large_messages"

SIZE_KEYS = (("compute", "parameters"), ("network", "wire_bytes"))
"""Keys that give all trials their message size, and so replace the condition."""

SAMPLES_EXPONENT = 0.3
"""Without a search, k times the batch is assumed to need k to this power in samples."""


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


def follow_overrides(tables: Table, overrides: Table) -> Table:
    """Return overridden tables in which no form or condition defeats an override.

    Overrides that name algorithms or slowdowns get exactly these. A gradient time also
    holds for the large messages.
    """
    given = dict(sweep.leaves(overrides))
    dropped = set()
    if ("algorithm", "kind") in given and forms.FORMS not in overrides:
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


def keep_best_accumulation(trials: Sequence[Trial], tables: Table) -> list[Trial]:
    """Keep one accumulation of each algorithm in the condition, if links are known."""
    if not (read_options(tables) and forms.choose_accumulations(tables)):
        return list(trials)
    rivals = defaultdict(list)
    for trial in trials:
        if trial.compute.parameters and search_fit.find_transfer_ratio(trial):
            rivals[_identify_row(trial)].append(trial)
    slower: set[int] = set()
    for row in rivals.values():
        is_searched = all(map(shipped_searches.has_search, row))
        row.sort(key=partial(_predict_cost, is_searched=is_searched))
        slower.update(map(id, row[1:]))
    return [trial for trial in trials if id(trial) not in slower]


def _identify_row(trial: Trial) -> str:
    """Return a key that is equal for the accumulations of one configuration."""
    trial = shipped_searches.without_search(trial)
    settings = dict(trial.algorithm.settings)
    compute = trial.compute
    if settings.pop(ACCUMULATION, None):
        compute = structs.replace(compute, accumulation=1)
    algorithm = structs.replace(trial.algorithm, settings=settings)
    optimizer = structs.replace(trial.optimizer, reference_batch=0)
    return trial_id(
        structs.replace(
            trial,
            algorithm=algorithm,
            optimizer=optimizer,
            compute=compute,
            budget=BudgetSpec(),
        )
    )


def _predict_cost(trial: Trial, *, is_searched: bool) -> tuple[float, int]:
    """Return a multiple of the time to target; of two misses, the less stale wins."""
    facts, count = ALGORITHMS[trial.algorithm.kind], trial.compute.accumulation
    search = shipped_searches.find_search(trial) if is_searched else None
    transfer = search_fit.find_transfer_ratio(trial) or 0.0
    if facts.traffic == "all-reduce":
        transfer *= 2 * (trial.ranks - 1) / trial.ranks
    elif facts.loses_messages:  # it never waits, and pays in staleness instead
        transfer *= 0 if search else trial.ranks - 1
    if "buckets" in trial.algorithm.settings:  # only the last gradient overlaps
        step = count - 1 + max(1, transfer + 1 / forms.BUCKETS)
    elif facts.overlapped_form_of or facts.loses_messages:
        step = max(count, transfer)
    else:
        step = count + transfer
    samples = count**SAMPLES_EXPONENT
    if search:  # the budget has grown if a smaller batch was searched
        samples = search.epochs * (trial.budget.epochs or 0) / search.budget
    if search and not search_fit.is_near_search(trial):
        samples = math.inf if facts.loses_messages else samples
    return samples * step / count, -count
