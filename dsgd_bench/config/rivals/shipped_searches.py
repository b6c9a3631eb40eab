"""The searched rate, momentum and budget of each trial of the sweep.

They apply only if the study leaves all three open, because they were chosen together.
"""

import math
import statistics
from collections.abc import Sequence

from msgspec import structs

from dsgd_bench.config import identity, sweep, tuned
from dsgd_bench.config.rivals import forms, search_fit, search_table
from dsgd_bench.config.rivals.search_table import Search
from dsgd_bench.config.standard.benchmark_forms import BASELINE
from dsgd_bench.config.sweep import Table
from dsgd_bench.spec import communication
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.own_batch import ACCUMULATION
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, SlowdownSpec, Trial
from dsgd_bench.spec.tuning import SearchRecord

LR, MOMENTUM, EPOCHS = "optimizer.lr", "optimizer.momentum", "budget.epochs"

DEFAULTS: Table = {
    "measure.target": search_table.TARGET,
    "study.budget": {"epochs": 8},
    LR: 0.36,
    MOMENTUM: 0.3,
}
"""The open values of a trial to which no search applies."""

NEUTRAL_SETTINGS = {
    *("kind", "rule", "buckets", "bucket_bytes"),
    *(DROP_STRAGGLERS, ACCUMULATION, communication.KEY),
}
"""Algorithm settings that may differ from a search's."""

ASSUMED_RATIOS = {1: search_table.SMALL_RATIO, 2: 0.47}
SLOWEST_RATIO = 1.88
"""On unknown links, each accumulation assumes the network on which it would be best."""


def read_defaults(tables: Table) -> Table:
    """Return the `DEFAULTS`; empty unless the study has the searched problem."""
    kind = dict(sweep.leaves(tables)).get(("optimizer", "kind"), "sgd")
    is_searched = tables.get("problem") == search_table.PROBLEM and kind == "sgd"
    return DEFAULTS if is_searched else {}


def apply(trials: Sequence[Trial], tables: Table) -> list[Trial]:
    """Return the trials with the searched settings, given the tables as written."""
    options = tuned.tune_options(tables)
    is_selected = options.reuse == search_table.NAME and options.pilot
    if not (is_selected and read_defaults(tables)) or "budget" in tables["study"]:
        return list(trials)
    if any(map(_has_rate, sweep.alternatives(tables.get("optimizer", {})))):
        return list(trials)
    own_rates = set()
    for algorithm in sweep.alternatives(tables["algorithm"]):
        if _has_rate(algorithm.get("optimizer", {})):
            kinds = algorithm["kind"]
            for kind in kinds if isinstance(kinds, list) else [kinds]:
                own_rates |= {kind, forms.OVERLAPPED_KINDS.get(kind)}
    return [
        trial if trial.algorithm.kind in own_rates else _with_search(trial)
        for trial in trials
    ]


def has_search(trial: Trial) -> bool:
    """Return whether a trial has its settings from `apply`."""
    return trial.tuning is not None and EPOCHS in trial.tuning.chosen


def follow_network(trial: Trial) -> Trial:
    """Return a trial with the search that is nearest to its new network."""
    return _with_search(without_search(trial)) if has_search(trial) else trial


def without_search(trial: Trial) -> Trial:
    """Return a trial as it was before `apply`."""
    if trial.tuning is None or not has_search(trial):
        return trial
    return _with_values(trial, trial.tuning.default, None)


def find_search(trial: Trial) -> Search | None:
    """Return the search of a trial's form with the nearest size, and then network."""
    kind = forms.SAME_MODELS.get(trial.algorithm.kind, trial.algorithm.kind)
    accumulation = trial.compute.accumulation
    known_ratio = search_fit.find_transfer_ratio(trial, search_table.MODEL_BYTES)
    ratio = known_ratio or search_table.SMALL_RATIO
    if known_ratio is None and trial.compute.parameters:
        ratio = ASSUMED_RATIOS.get(accumulation, SLOWEST_RATIO)
    may_be_late = known_ratio is None and ratio == search_table.SMALL_RATIO

    def distance(search: Search) -> tuple[float, bool, float]:
        size_distance = abs(math.log(_compare_batches(trial, search)))
        is_late = may_be_late and search.ranks == search_table.SHARED_CORE_RANKS
        assumed = search_table.LATE_RATIO if is_late else ratio
        delays = search_fit.compare_delays(trial, assumed, search.transfer_ratio)
        return size_distance, search.accumulation != accumulation, delays

    # All-reduce's models depend only on the global batch.
    searches = [
        search
        for search in search_table.read_searches()
        if search.kind == kind
        and (search.accumulation == accumulation or kind == BASELINE)
    ]
    return min(searches, key=distance, default=None)


def _compare_batches(trial: Trial, search: Search) -> float:
    """Return a trial's global batch over that of a search."""
    return trial.ranks * trial.compute.accumulation / search.ranks / search.accumulation


def _has_rate(optimizer: Table) -> bool:
    return "lr" in optimizer or "momentum" in optimizer


def _is_as_searched(trial: Trial) -> bool:
    """Return whether a trial has the searches' target, optimizer and settings."""
    optimizer = OptimizerSpec(
        lr=DEFAULTS[LR], momentum=DEFAULTS[MOMENTUM], schedule=search_table.SCHEDULE
    )
    settings = identity.non_default_values(trial.algorithm)
    relevant = {key: settings[key] for key in settings.keys() - NEUTRAL_SETTINGS}
    return (
        trial.measure.targets == search_table.TARGET
        and trial.ranks_per_worker == 1
        and structs.replace(trial.optimizer, reference_batch=0) == optimizer
        and relevant == search_table.SETTINGS.get(trial.algorithm.kind, {})
    )


def _with_search(trial: Trial) -> Trial:
    search = find_search(trial) if _is_as_searched(trial) else None
    if search is None:
        return trial
    optimizer, growth = trial.optimizer, _compare_batches(trial, search)
    scaling = optimizer.scaled_lr(trial.step_batch * trial.ranks) / optimizer.lr
    # Fewer ranks than were searched keep the rate per sample, and more ranks the steps.
    chosen: Table = {
        LR: float(f"{search.lr * min(growth, 1) / scaling:.4g}"),
        MOMENTUM: search.momentum,
        EPOCHS: round(search.budget * max(growth, 1), 1),
    }
    values = trial.flat()
    record = SearchRecord(
        fingerprint="",
        backend="simulator",
        chosen=chosen,
        default={key: values[key] for key in chosen},
        trials=search.candidates,
        diverged=search.diverged,
        runs=search.runs,
        steps=search.gradients,
        first_seed=search_table.FIRST_SEED,
        seeds=search.seeds,
        at_edge=(LR,) if search.at_edge and search.epochs < math.inf else (),
        compared=False,
        crossing="sustained",
        spread=_estimate_spread(search),
        transfer_ratio=search.transfer_ratio or None,
        global_batch=search.ranks * search.accumulation * trial.problem.batch,
    )
    if trial.slowdown != SlowdownSpec(links=trial.slowdown.links):
        record = record.for_other_slowdown()
    return _with_values(trial, chosen, record)


def _estimate_spread(search: Search) -> float | None:
    """Pool a search's variance with that of its size, because it has few seeds."""
    if not search.spread:
        return None
    pooled = statistics.fmean(
        other.spread**2
        for other in search_table.read_searches()
        if other.ranks == search.ranks and other.spread
    )
    return round(math.sqrt((search.spread**2 + pooled) / 2), 3)


def _with_values(trial: Trial, values: Table, record: SearchRecord | None) -> Trial:
    trial = tuned.with_settings(trial, {key: values[key] for key in (LR, MOMENTUM)})
    budget = BudgetSpec(epochs=values[EPOCHS])
    return structs.replace(trial, budget=budget, tuning=record)
