"""``[forms]``: the forms of each algorithm that a competent user would try.

- With large messages, every algorithm overlaps, sends 16 bits and accumulates.
- With a lasting straggler, balanced all-reduce also runs without the slow ranks.
- With random delays, all-reduce also accumulates.

A form never changes a setting that the study has written.
"""

import math
from collections.abc import Sequence

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE
from dsgd_bench.config import batch_scaling, sweep
from dsgd_bench.config.sweep import Table
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec import communication, schema
from dsgd_bench.spec.forms import DROP_STRAGGLERS, FormsSpec
from dsgd_bench.spec.own_batch import ACCUMULATION
from dsgd_bench.spec.trial import Trial

FORMS = "forms"

BALANCED = "allreduce-balanced"

OVERLAPPED_KINDS = {
    "allreduce": OVERLAPPED_BASELINE,
    "adpsgd": "adpsgd-shared",
    "sgp": "osgp",
}

SAME_MODELS = {OVERLAPPED_BASELINE: "allreduce", BALANCED: "allreduce"}
"""Algorithms that take the steps of another one, and share its searches."""

BUCKETS = 8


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
    kind, slowdown = plain.algorithm.kind, slowdown_facts(plain)
    if ALGORITHMS[kind].control or plain.ranks == 1:
        return [algorithm]
    is_large = plain.compute.parameters or options.large_model
    forms = [_overlap_and_halve(algorithm, plain) if is_large else algorithm]

    has_healthy_rank = 0 < len(set(slowdown.named)) < plain.ranks
    if kind == BALANCED and plain.slowdown.kind == "constant" and has_healthy_rank:
        forms.append({DROP_STRAGGLERS: True} | forms[0])

    is_written = ACCUMULATION in algorithm or "accumulation" in table.get("compute", {})
    averages_delays = slowdown.random and kind in ("allreduce", OVERLAPPED_BASELINE)
    if is_written or not (is_large or averages_delays):
        return forms
    counts = options.accumulation if is_large else sorted({1, *options.accumulation})
    return [
        form | {ACCUMULATION: count} if count > 1 else form
        for form in forms
        for count in counts
    ]


def _overlap_and_halve(algorithm: Table, plain: Trial) -> Table:
    """Return an algorithm table with overlap and 16 bits, as far as it has them."""
    kind = plain.algorithm.kind
    written = algorithm.keys() & ALGORITHMS[kind].settings.keys()
    overlapped = OVERLAPPED_KINDS.get(kind, kind)
    form = dict(algorithm)
    if overlapped != kind and written <= ALGORITHMS[overlapped].settings.keys():
        form["kind"] = overlapped
    if form["kind"] in (OVERLAPPED_BASELINE, BALANCED) and "bucket_bytes" not in form:
        form.setdefault("buckets", BUCKETS)
    if not ALGORITHMS[kind].why_not_sixteen_bit(plain.algorithm.settings):
        form.setdefault(communication.KEY, "bfloat16")
    return form


def choose_accumulations(tables: Table) -> bool:
    """Return whether every algorithm's own accumulation comes from ``[forms]``."""
    return FORMS in tables and not any(
        ACCUMULATION in batch_scaling.flatten_own_batch(algorithm)
        for algorithm in sweep.alternatives(tables["algorithm"])
    )


def keep_written_rate(trials: Sequence[Trial], tables: Table) -> list[Trial]:
    """Return the trials with a written rate that does not grow with a form's batch."""
    if not choose_accumulations(tables):
        return list(trials)
    written: set[str] = set()
    for section in ("optimizer", "algorithm"):
        for table in sweep.alternatives(tables.get(section, {})):
            written.update(path[-1] for path, _ in sweep.leaves(table))
    if "lr" not in written or "reference_batch" in written:
        return list(trials)
    kept = []
    for trial in trials:
        optimizer = trial.optimizer
        if optimizer.scaling == "linear":  # "auto" never exceeds the rate
            count = trial.algorithm.settings.get(ACCUMULATION, 1)
            batch = optimizer.reference_batch * count
            optimizer = structs.replace(optimizer, reference_batch=batch)
        kept.append(structs.replace(trial, optimizer=optimizer))
    return kept


def with_grown_budget(trial: Trial, options: FormsSpec | None) -> Trial:
    """Apply ``forms.grow_budget``: a larger batch needs more samples."""
    count = trial.algorithm.settings.get(ACCUMULATION)
    if not (count and options and options.grow_budget):
        return trial
    budget = batch_scaling.scale_budget(trial.budget, round(math.sqrt(count), 1))
    return structs.replace(trial, budget=budget)
