"""The duration of a whole pilot, estimated before its first run."""

from pathlib import Path

from msgspec import structs

from dsgd_bench.config.cells import protocols, resolve
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import search_runs
from dsgd_bench.study.pilot import baseline, calibration, derived_rows, other_rows
from dsgd_bench.study.pilot.runs import PilotRuns, list_references


def estimate_seconds(study: Study, machine: Machine | None) -> float | None:
    """Return the seconds of a pilot and its checks; None if only a GPU can tell.

    `machine` is that of the `calibration.PilotSetup`.
    """
    references = list_references(study)
    launcher = calibration.choose_machine(study, machine)
    pilots = [PilotRuns(trial, Path(), launcher) for trial in references]
    has_own_rows = calibration.gives_own_rows(study, references)
    is_open = bool(resolve.list_for_pilot(study))
    estimate = baseline.estimate_seconds if has_own_rows else PilotRuns.estimate_seconds
    estimates = [estimate(runs) for runs in pilots if is_open]
    if has_own_rows and not any(map(search_runs.needs_gpu, study.trials)):
        protocol = calibration.find_protocol(study)
        runs = PilotRuns(references[0], Path(), protocol=protocol)
        tasks = other_rows.list_tasks(study, runs, _guess_rows(runs) if is_open else [])
        estimates += [task.estimate_seconds() for task in tasks]
    return None if None in estimates else sum(filter(None, estimates))


def _guess_rows(runs: PilotRuns) -> list[protocols.Search]:
    """Return the rows that follow if all-reduce's search keeps the study's budget."""
    reference, budget = runs.reference, runs.budget_epochs
    batches = reference.ranks * reference.compute.accumulation
    searched = structs.replace(
        derived_rows.find_shipped_baseline(batches, runs.protocol),
        ranks=1,
        accumulation=batches,
        budget=budget,
        epochs=budget * baseline.MEDIAN_INTERVALS / baseline.BUDGET_INTERVALS,
        protocol="",  # or the derived rows would count as searches
    )
    return [
        derived_rows.derive(row, [searched], reference.optimizer, runs.protocol)
        for row in runs.protocol.read_searches()
    ]
