"""The runs and the duration of a pilot, estimated before its first run."""

import math
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.config.cells import protocols, resolve
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import BudgetSpec, Study, Trial
from dsgd_bench.study import durations
from dsgd_bench.study.pilot import (
    baseline,
    calibration,
    derived_searches,
    other_searches,
    rules,
    workload_search,
    workload_table,
)
from dsgd_bench.study.pilot.record import PilotRecord
from dsgd_bench.study.pilot.runs import PilotRuns, is_workload, list_references
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.stacked.grid_search import HOLD_FACTOR

TYPICAL_RATES = 4
"""The rates of a search of three, which often finds its best at an edge."""


class Forecast(NamedTuple):
    """A workload's likely runs, and choices with which its trials cost about as much.

    The choices lack the target and the rate that the pilot has yet to find.
    """

    runs: list[Trial]
    chosen: PilotRecord


def estimate_seconds(study: Study, setup: PilotSetup) -> float | None:
    """Return the seconds of a pilot and its checks; None if only a GPU can tell."""
    if is_workload(study):
        return estimate_runs(forecast(study, setup).runs, study, setup.machine)
    study = calibration.with_target_steps(study)
    pilots = calibration.prepare_runs(study, setup)
    has_own_searches = calibration.gives_own_searches(study, list_references(study))
    is_open = bool(resolve.list_for_pilot(study))
    estimate = (
        baseline.estimate_seconds if has_own_searches else PilotRuns.estimate_seconds
    )
    estimates = [estimate(runs) for runs in pilots if is_open]
    if has_own_searches:
        first = PilotRuns(pilots[0].reference, protocol=pilots[0].protocol)
        derived = _guess_searches(first) if is_open else []
        tasks = other_searches.list_tasks(study, first, derived)
        estimates += [task.estimate_seconds() for task in tasks]
    return None if None in estimates else sum(filter(None, estimates))


def estimate_runs(
    runs: list[Trial], study: Study, machine: Machine | None
) -> float | None:
    """Return the seconds of some runs of a workload's pilot, as `estimate_seconds`."""
    plain = find_plain(study)
    if not durations.can_time(plain) and plain.compute.seconds:
        runs = [with_seconds(x, plain.compute.seconds) for x in runs]
    estimates = durations.estimate_trials(runs, machine)
    return None if None in estimates else sum(filter(None, estimates))


def find_plain(study: Study) -> Trial:
    """Return a trial with the gradient time of the study, and not of a condition."""
    return min(study.trials, key=lambda trial: bool(trial.cell.table))


def with_seconds(trial: Trial, seconds: float) -> Trial:
    """Return a trial on MPI whose gradients take an emulated time."""
    compute = structs.replace(trial.compute, mode="emulated", seconds=seconds)
    return structs.replace(trial, compute=compute, network=None)


def _guess_searches(runs: PilotRuns) -> list[protocols.Search]:
    """Return the derived searches, if all-reduce's keeps the study's budget."""
    searched = [workload_search.guess_first_search(runs)]
    return [
        derived_searches.derive(
            search, searched, runs.reference.optimizer, runs.protocol
        )
        for search in runs.protocol.read_searches()
    ]


def forecast(study: Study, setup: PilotSetup) -> Forecast:
    """Return the runs of a workload's pilot, without its finished searches."""
    if chosen := calibration.find_record(study, setup.results, setup.max_ranks):
        return Forecast([], chosen)
    study = calibration.with_target_steps(study)
    study, _ = calibration.keep_target(study, setup.results)
    chosen, keys = (
        calibration.read_choices(study, setup.results),
        resolve.list_for_pilot(study),
    )
    pilots = calibration.prepare_runs(study, setup, chosen)
    first, planned = pilots[0], list[Trial]()
    if chosen is None:
        samples = first.reference.budget.samples if resolve.BUDGET in keys else None
        chosen = calibration.add_settings(
            PilotRecord(None, None, samples), study, first
        )
        if not calibration.gives_own_searches(study, list_references(study)):
            planned = [x for runs in pilots for x in _list_shared_runs(runs, keys)]
            return Forecast(planned, chosen)
        planned = _list_first_runs(first)
        search = workload_search.guess_first_search(first)
        chosen = structs.replace(chosen, samples=None, searches=(search,))
    if not first.reference.measure.has_target:
        first = first.with_target(chosen.target_loss or 0.0)

    def count_runs(task: workload_table.RateTask) -> None:
        rates = TYPICAL_RATES if task.is_search else 1
        planned.extend(_list_searched(task.trial, task.search, rates))

    folder = setup.results / study.name
    searches = workload_table.derive_searches(
        study, first, chosen.searches[0], folder, count_runs
    )
    return Forecast(planned, structs.replace(chosen, searches=tuple(searches)))


def _list_first_runs(runs: PilotRuns) -> list[Trial]:
    """Return the runs of `workload_search.search_baseline`."""
    search, untargeted = (
        workload_search.guess_first_search(runs),
        runs.with_target(None),
    )
    lengths = [runs.target_epochs] * TYPICAL_RATES
    if not workload_search.find_own_rate(runs.reference):
        coarse = workload_search.count_coarse_epochs(runs)
        is_reused = math.isclose(coarse, runs.target_epochs)
        rates = TYPICAL_RATES if runs.uses_adam_rules else len(rules.COARSE_RATES)
        lengths += [coarse] * (rates - is_reused)
    if not runs.reference.measure.has_target:
        lengths += [runs.budget_epochs] * workload_search.TARGET_SEEDS
        runs = runs.with_target(0.0)
    planned = [untargeted.build_baseline(search.accumulation, x) for x in lengths]
    trial = runs.build_baseline(search.accumulation)
    return planned + _list_searched(trial, search, TYPICAL_RATES)


def _list_searched(trial: Trial, search: protocols.Search, rates: int) -> list[Trial]:
    """Return the runs of a search, of which the first alone gets the whole budget."""
    short = min(search.budget, HOLD_FACTOR * search.epochs)
    first = search.budget * (durations.STOPPED_BUDGET if trial.network else 1)
    lengths = [first] + [short] * (rates - 1)
    return [structs.replace(trial, budget=BudgetSpec(epochs=x)) for x in lengths]


def _list_shared_runs(runs: PilotRuns, keys: list[str]) -> list[Trial]:
    """Return the runs of `rules.choose`."""
    short, full = 0, rules.SEEDS
    if resolve.TARGET in keys:
        full += 1
        short = 0 if runs.target_steps else full
    if resolve.LR in keys:
        short, full = rules.EXPECTED_SHORT_RUNS, rules.EXPECTED_FULL_RUNS
    lengths = [rules.SHORT_FRACTION] * short + [1.0] * full
    return [runs.build_trial(1.0, length) for length in lengths]
