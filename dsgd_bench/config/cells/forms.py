"""``[forms]``: the forms of each algorithm that a competent user would try.

With large messages, every algorithm sends 16 bits and accumulates. Its other forms are
declared in its `Facts`. A form never changes a setting that the study has written.
"""

import math

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.facts import Form
from dsgd_bench.config import batch_scaling, sweep
from dsgd_bench.config.plugin_facts import find_sibling
from dsgd_bench.config.sweep import Table
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec import communication, schema
from dsgd_bench.spec.forms import FormsSpec
from dsgd_bench.spec.own_batch import ACCUMULATION
from dsgd_bench.spec.trial import BudgetSpec, Trial

FORMS = "forms"

BUCKETS, MIN_BUCKET_PARAMETERS = 8, 250_000
"""The most buckets of an overlapped all-reduce, and the size that is worth one."""


def read_options(tables: Table) -> FormsSpec | None:
    """Return the table ``[forms]`` of a study, if it has one.

    Raises
    ------
    ConfigError
        If it has an unknown key or an invalid value.
    """
    if FORMS not in tables:
        return None
    table = tables[FORMS]
    if isinstance(table, dict) and isinstance(table.get("accumulation"), int):
        table = table | {"accumulation": [table["accumulation"]]}
    options: FormsSpec = schema.read_value(table, FormsSpec, FORMS)
    return options


def list_forms(table: Table, plain: Trial, options: FormsSpec) -> list[Table]:
    """Return the algorithm tables of a configuration whose trial is `plain`."""
    algorithm = batch_scaling.flatten_own_batch(table["algorithm"])
    facts, slowdown = ALGORITHMS[plain.algorithm.kind], slowdown_facts(plain)
    if facts.control or plain.ranks == 1:
        return [algorithm]
    is_written = ACCUMULATION in algorithm or "accumulation" in table.get("compute", {})
    counts = (1,) if is_written else options.accumulation
    is_large = plain.compute.parameters or options.large_model
    first = _overlap_and_halve(algorithm, plain) if is_large else algorithm
    variants = [(first, counts if is_large else (1,))]

    has_healthy_rank = 0 < len(set(slowdown.named)) < plain.ranks
    has_straggler = plain.slowdown.kind == "constant" and has_healthy_rank
    for form in facts.forms:
        if form.when == "straggler" and has_straggler:
            can_gain = plain.compute.balance_steps or not facts.balances
            accumulates = form.accumulates and can_gain
        elif form.when == "random-delays" and slowdown.random:
            accumulates = form.accumulates
        else:
            continue
        own_counts = counts if is_large or accumulates else (1,)
        variants.append((_with_form(first, form), own_counts))
    tables: list[Table] = []
    for variant, own_counts in variants:
        for count in own_counts:
            derived = variant | {ACCUMULATION: count} if count > 1 else variant
            if derived not in tables:
                tables.append(derived)
    return tables


def _with_form(algorithm: Table, form: Form) -> Table:
    """Return an algorithm table in a form, unless that lacks a written setting."""
    facts = ALGORITHMS[algorithm["kind"]]
    kind = find_sibling(algorithm["kind"], form.kind) or algorithm["kind"]
    if algorithm.keys() & facts.settings.keys() <= ALGORITHMS[kind].settings.keys():
        return dict(form.settings) | algorithm | {"kind": kind}
    return algorithm


def _overlap_and_halve(algorithm: Table, plain: Trial) -> Table:
    """Return an algorithm table with overlap and 16 bits, as far as it has them."""
    facts, table = ALGORITHMS[plain.algorithm.kind], dict(algorithm)
    for form in facts.forms:
        if form.when != "large-messages":
            continue
        table = _with_form(table, form)
        has_buckets = "buckets" in ALGORITHMS[table["kind"]].settings
        if has_buckets and "bucket_bytes" not in table:
            parameters = plain.compute.parameters if plain.protocol else 0
            table.setdefault("buckets", count_buckets(parameters))
    if not facts.why_not_sixteen_bit(plain.algorithm.settings):
        table.setdefault(communication.KEY, "bfloat16")
    return table


def count_buckets(parameters: int) -> int:
    """Return the buckets for an emulated size; the most if there is none."""
    return min(BUCKETS, math.ceil(parameters / MIN_BUCKET_PARAMETERS)) or BUCKETS


def choose_accumulations(tables: Table) -> bool:
    """Return whether every algorithm's own accumulation comes from ``[forms]``."""
    return FORMS in tables and not any(
        ACCUMULATION in batch_scaling.flatten_own_batch(algorithm)
        for algorithm in sweep.alternatives(tables["algorithm"])
    )


def list_tables(trial: Trial, tables: Table) -> list[Table]:
    """Return the [[algorithm]] tables that name a trial's algorithm or its row."""
    kind = trial.algorithm.kind
    names = kind, find_sibling(kind, ALGORITHMS[kind].form_of)
    found = []
    for table in sweep.alternatives(tables["algorithm"]):
        listed = table.get("kind")
        if any(x in names for x in (listed if isinstance(listed, list) else [listed])):
            found.append(table)
    return found


def scale_to_accumulation(trial: Trial, tables: Table) -> Trial:
    """Return a form with its grown budget; a written rate does not grow with it."""
    count, optimizer = trial.algorithm.settings.get(ACCUMULATION), trial.optimizer
    if not (count and FORMS in tables):
        return trial
    written: set[str] = set()
    for section in ("optimizer", "algorithm"):
        for table in sweep.alternatives(tables.get(section, {})):
            written.update(path[-1] for path, _ in sweep.leaves(table))
    is_fixed = ("lr" in written or trial.protocol) and "reference_batch" not in written
    # The scaling "auto" never exceeds the rate.
    if is_fixed and optimizer.scaling == "linear" and choose_accumulations(tables):
        batch = optimizer.reference_batch * count
        optimizer = structs.replace(optimizer, reference_batch=batch)
    budget = grow_budget(trial.budget, trial, tables)
    return structs.replace(trial, optimizer=optimizer, budget=budget)


def grow_budget(budget: BudgetSpec, trial: Trial, tables: Table) -> BudgetSpec:
    """Apply ``forms.grow_budget``: a larger batch needs more samples."""
    count, options = trial.algorithm.settings.get(ACCUMULATION), read_options(tables)
    if not (count and options and options.grow_budget):
        return budget
    return batch_scaling.scale_budget(budget, round(math.sqrt(count), 1))
