"""Calibration of a study: its pilot runs once, and later commands read the record."""

import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec import structs
from threadpoolctl import threadpool_limits

from dsgd_bench.config import read_study, tuned
from dsgd_bench.config.cells import resolve
from dsgd_bench.config.cells.resolve import BUDGET, LR, TARGET
from dsgd_bench.config.rate_scaling import ADAM_KINDS
from dsgd_bench.errors import ConfigError, DsgdError
from dsgd_bench.host import environment
from dsgd_bench.io import files
from dsgd_bench.io.phrases import format_roughly
from dsgd_bench.io.update_lock import lock_records
from dsgd_bench.plugins import loader
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.spec.tuning import PilotSpec
from dsgd_bench.study import message_fit, plan, results_folder, search_runs
from dsgd_bench.study.pilot import record, rules
from dsgd_bench.study.pilot.record import PilotRecord
from dsgd_bench.study.pilot.runs import PilotRuns, list_references


@dataclass(frozen=True)
class PilotSetup:
    """Where a pilot runs.

    Attributes
    ----------
    results : Path
        Parent directory of the study's results folder.
    machine : Machine, optional
        Launches the rank of a pilot that needs a GPU. Without it, the CPU is used.
    announce : callable
        Receives each line of output.
    admit : callable
        Receives the estimated seconds before any run, or None, and may raise an error.
    """

    results: Path
    machine: Machine | None = None
    announce: Callable[[str], None] = lambda _: None
    admit: Callable[[float | None], None] = lambda _: None


def calibrate(study: Study, setup: PilotSetup) -> Study:
    """Return a study fitted to its problem; see `obtain_record` for errors."""
    if (fitted := message_fit.without_smaller_messages(study)) is not study:
        setup.announce(message_fit.NOTE)
        study = fitted
    if not resolve.list_for_pilot(study):
        return study
    return apply_record(study, obtain_record(study, setup))


def find_record(study: Study, results: Path) -> PilotRecord | None:
    """Return the choices of an earlier pilot for a study's open settings, if any."""
    keys = resolve.list_for_pilot(study)
    path = record.locate(results / study.name, list_references(study), keys)
    return record.read(path)


def obtain_record(study: Study, setup: PilotSetup) -> PilotRecord:
    """Return and announce the stored choices, after running the pilot if necessary.

    Raises
    ------
    ConfigError
        If the problem is invalid, or cannot give an answer.
    TraceError
        If the record cannot be read or written.
    """
    references, keys = list_references(study), resolve.list_for_pilot(study)
    path = record.locate(setup.results / study.name, references, keys)
    chosen, subject = record.read(path), "An earlier pilot"
    previous = None
    if chosen is None:
        subject, previous = "The pilot", record.find_previous_target(path)
        for cost in plan.estimate_costs(structs.replace(study, trials=(*references,))):
            if cost.task:
                setup.announce(f"Data: {cost.task}.")
        with lock_records(path.parent), threadpool_limits(1):
            if (chosen := record.read(path)) is None:  # another job may have been first
                results_folder.check_writable(path.parent)
                chosen = _run_pilot(study, references, path.parent, setup)
                record.write(path, chosen)
    setup.announce(f"{subject} chose these lines. Write your own to replace them:")
    for line in _describe_choices(chosen, references[0]):
        setup.announce(line)
    if previous is not None and chosen.target_loss not in (None, previous):
        setup.announce(
            "The target has changed with the study. To compare with earlier trials on "
            f"the same data, add --set=measure.target.loss={previous}"
        )
    budget, ranks = references[0].budget, references[0].ranks
    is_per_rank = budget.steps or budget.samples_per_rank
    if is_per_rank and any(trial.mpi_ranks < ranks for trial in study.trials):
        setup.announce(
            f"warning: study.budget is per rank, so fewer than {ranks} ranks may miss "
            "the target: give it in samples or epochs"
        )
    return chosen


def apply_record(study: Study, chosen: PilotRecord) -> Study:
    """Return a study whose open keys have the values that the pilot chose."""
    values = {key: getattr(chosen, key) for key in PilotSpec.__struct_fields__}
    table = {key: value for key, value in values.items() if value is not None}
    tables = study.tables | {resolve.PILOT: table}
    return read_study(structs.replace(study, tables=tables))


def _run_pilot(
    study: Study, references: Sequence[Trial], folder: Path, setup: PilotSetup
) -> PilotRecord:
    """Choose for each reference, and return the settings that suit all of them."""
    keys, machine = resolve.list_for_pilot(study), setup.machine
    backend = tuned.tune_options(study.tables).backend
    needs_gpu = any(map(search_runs.needs_gpu, study.trials))
    needs_mpi = backend == "mpi" or (backend == "auto" and needs_gpu)
    if environment.is_rank() or not needs_mpi:  # a rank cannot launch another
        machine = None
    choices, errors = [], []
    with tempfile.TemporaryDirectory(
        prefix=files.SCRATCH_PREFIX, dir=folder
    ) as scratch:
        pilots = [PilotRuns(trial, Path(scratch), machine) for trial in references]
        _announce_start(pilots, setup)
        for runs in pilots:
            try:
                choices.append(_choose(runs, keys))
            except rules.NoAnswerError as error:  # other values of a sweep may work
                errors.append(f"{error}{_describe_label(runs.reference)}")
    if not choices:
        raise ConfigError(f"{study.path}: {errors[0]}")
    targets = [choice.target for choice in choices if choice.target is not None]
    lr = min(choice.lr for choice in choices)
    factor = max(choice.budget_factor for choice in choices)
    samples = max(trial.budget.samples or 0 for trial in references)
    label = _describe_label(references[0]) if TARGET in keys else ""
    warnings = errors + [choice.warning + label for choice in choices if choice.warning]
    return PilotRecord(
        target_loss=max(targets, default=None),
        lr=float(f"{lr:.3g}") if LR in keys else None,
        samples=factor * samples if BUDGET in keys else None,
        warnings=tuple(dict.fromkeys(warnings)),
    )


def _announce_start(pilots: Sequence[PilotRuns], setup: PilotSetup) -> None:
    estimates = [runs.estimate_seconds() for runs in pilots]
    seconds = None if None in estimates else sum(filter(None, estimates))
    setup.admit(seconds)
    place = "on this CPU" if pilots[0].machine is None else "on one MPI rank"
    length = rules.EXPECTED_SHORT_RUNS * rules.SHORT_FRACTION + rules.EXPECTED_FULL_RUNS
    duration = f"{len(pilots) * length:.0f} times the gradients of a trial"
    if seconds is not None:
        duration = format_roughly(seconds)
    setup.announce(f"Pilot: short runs of all-reduce {place}; about {duration}.")


def _choose(runs: PilotRuns, keys: Sequence[str]) -> rules.Choice:
    reference = runs.reference
    try:
        return rules.choose(
            runs.train,
            None if LR in keys else reference.optimizer.lr,
            has_target=reference.measure.has_target,
            has_budget=BUDGET not in keys,
            guess_loss=runs.compute_guess_loss(),
        )
    except DsgdError:
        raise
    except Exception as error:  # noqa: BLE001 (the user's code may raise anything)
        raise ConfigError(
            f"the pilot failed ({loader.describe_failure(error)}): check [problem]"
        ) from None


def _describe_label(reference: Trial) -> str:
    task = plan.estimate_cost(reference).task
    return task and (
        f". The task is {task}; problem.label names another column, and problem.drop "
        "leaves columns out"
    )


def _describe_choices(chosen: PilotRecord, reference: Trial) -> list[str]:
    """Return TOML lines, each with the table that it belongs in, and any warnings."""
    settings = {}
    if chosen.target_loss is not None:
        settings["measure"] = f"target = {{ loss = {chosen.target_loss} }}"
    if chosen.lr is not None:
        settings["optimizer"] = f"lr = {chosen.lr}"
    if chosen.samples is not None:
        settings["study"] = f"budget = {{ samples = {chosen.samples} }}"
    lines = [f"    {line:32} # in [{table}]" for table, line in settings.items()]
    optimizer = reference.optimizer
    if optimizer.scaling == "auto" and optimizer.kind in ADAM_KINDS:
        lines.append(
            "Algorithms with an Adam on each of n workers get sqrt(n) times lr."
        )
    return lines + [f"warning: {warning}" for warning in chosen.warnings]
