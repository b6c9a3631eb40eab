"""Calibration of a study: its pilot runs once, and later commands read the record."""

import math
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from msgspec import structs
from threadpoolctl import threadpool_limits

from dsgd_bench.config import read_study, sweep, tuned
from dsgd_bench.config.cells import problem_parts, protocols, resolve
from dsgd_bench.config.cells.resolve import BUDGET, LR, TARGET
from dsgd_bench.config.rate_scaling import ADAM_KINDS
from dsgd_bench.errors import ConfigError, DsgdError
from dsgd_bench.host import environment
from dsgd_bench.io import files
from dsgd_bench.io.phrases import format_roughly, pluralize
from dsgd_bench.io.update_lock import lock_records
from dsgd_bench.plugins import loader
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.spec.tuning import PilotSpec
from dsgd_bench.study import message_fit, plan, results_folder, search_runs
from dsgd_bench.study.pilot import baseline, derived_rows, other_rows, record, rules
from dsgd_bench.study.pilot.record import PilotRecord
from dsgd_bench.study.pilot.runs import PilotRuns, list_references

NO_CHOICES = PilotRecord(None, None, None)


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
    if (fitted := message_fit.fit_to_model(study)) is not study:
        setup.announce(message_fit.describe_change(fitted))
        study = fitted
    for index, part in problem_parts.list_unpiloted(study).items():
        study = apply_record(study, obtain_record(part, setup), index)
    return study


def find_record(study: Study, results: Path) -> PilotRecord | None:
    """Return the choices of an earlier pilot for a study's open settings, if any."""
    chosen: PilotRecord | None = NO_CHOICES
    if (target := _find_kept_target(study, results)) is not None:
        chosen = find_record(_with_target(study, target), results)
        return chosen and structs.replace(chosen, target_loss=target)
    if resolve.list_for_pilot(study):
        chosen = record.read(_locate(study, list_references(study), results))
    return chosen and _add_rows(study, chosen, PilotSetup(results), may_run=False)


def obtain_record(study: Study, setup: PilotSetup) -> PilotRecord:
    """Return and announce the stored choices, after running the pilot if necessary.

    Raises
    ------
    ConfigError
        If the problem is invalid, or cannot give an answer.
    TraceError
        If the record cannot be read or written.
    """
    if (target := _find_kept_target(study, setup.results)) is not None:
        setup.announce(f"The target stays at an earlier pilot's loss of {target}.")
        chosen = obtain_record(_with_target(study, target), setup)
        return structs.replace(chosen, target_loss=target)
    chosen = NO_CHOICES
    if resolve.list_for_pilot(study):
        chosen = _obtain_choices(study, setup)
    return _add_rows(study, chosen, setup, may_run=True)


def _find_kept_target(study: Study, results: Path) -> float | None:
    """Return the target that a pilot chose before the study wrote its rate, if any.

    A target of its own would be easier for a worse rate, and could make it look faster.
    """
    protocol = protocols.find(study.tables)
    has_own_rows = protocol and protocol.pilots_each_row
    if not (has_own_rows and TARGET in resolve.list_for_pilot(study)):
        return None
    if record.read(_locate(study, list_references(study), results)):
        return None
    earlier = structs.replace(study, tables=resolve.without_rate(study.tables))
    chosen = record.read(_locate(earlier, list_references(earlier), results))
    return chosen.target_loss if chosen else None


def _with_target(study: Study, loss: float) -> Study:
    tables = resolve.with_values(study.tables, {TARGET: {"loss": loss}})
    return read_study(structs.replace(study, tables=tables))


def _locate(study: Study, references: Sequence[Trial], results: Path) -> Path:
    keys = resolve.list_for_pilot(study)
    if gives_own_rows(study, references):
        keys.append(find_protocol(study).name)
    return record.locate(results / study.name, references, keys)


def find_protocol(study: Study) -> protocols.Protocol:
    """Return the version from whose searches a pilot derives its rows."""
    return protocols.find(study.tables) or protocols.SHIPPED


def gives_own_rows(study: Study, references: Sequence[Trial]) -> bool:
    """Return whether each algorithm gets its own rate, instead of a shared one."""
    protocol = protocols.find(study.tables)
    if not (protocol and protocol.pilots_each_row) or len(references) > 1:
        return False
    optimizers = sweep.alternatives(study.tables.get("optimizer", {}))
    return not any(map(resolve.writes_rate, optimizers))


def _obtain_choices(study: Study, setup: PilotSetup) -> PilotRecord:
    references = list_references(study)
    path = _locate(study, references, setup.results)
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
            "The target has changed with the study. If its data and label have not, "
            f"you can keep the earlier one with --set=measure.target.loss={previous}"
        )
    budget, ranks = references[0].budget, references[0].ranks
    is_per_rank = budget.steps or budget.samples_per_rank
    if is_per_rank and any(trial.mpi_ranks < ranks for trial in study.trials):
        setup.announce(
            f"warning: study.budget is per rank, so fewer than {ranks} ranks may miss "
            "the target: give it in samples or epochs"
        )
    return chosen


def apply_record(study: Study, chosen: PilotRecord, part: int = 0) -> Study:
    """Return a study in which the open keys of one part have the pilot's values."""
    values = {key: getattr(chosen, key) for key in PilotSpec.__struct_fields__}
    table = {key: value for key, value in values.items() if value is not None}
    table[resolve.ROWS] = [structs.asdict(row) for row in chosen.searches]
    tables = problem_parts.with_choices(study.tables, part, table)
    return read_study(structs.replace(study, tables=tables))


def _add_rows(
    study: Study, chosen: PilotRecord, setup: PilotSetup, *, may_run: bool
) -> PilotRecord:
    """Return the choices with all algorithms' rows in place of all-reduce's."""
    references = list_references(study)
    if not (
        gives_own_rows(study, references) and (chosen.searches or chosen is NO_CHOICES)
    ):
        return chosen
    protocol = find_protocol(study)
    runs = PilotRuns(references[0], setup.results, protocol=protocol)
    sources = resolve.read_sources(study.tables, study.path.parent)
    if sources.is_searched:  # the shipped rates do not follow a written target either
        runs = runs.with_target(sources.defaults[TARGET]["loss"])
    elif chosen.target_loss is not None:
        runs = runs.with_target(chosen.target_loss)
    derived = [
        derived_rows.derive(row, chosen.searches, runs.reference.optimizer, protocol)
        for row in (protocol.read_searches() if chosen.searches else ())
    ]
    tasks = {}
    if not any(map(search_runs.needs_gpu, study.trials)):  # the simulator has none
        for task in other_rows.list_tasks(study, runs, derived):
            start = [str(task.row.lr), str(task.row.momentum)]
            tasks[record.locate(setup.results / study.name, [task.trial], start)] = task
    pending = {path: task for path, task in tasks.items() if not record.read(path)}
    if pending and may_run:
        _run_tasks(pending, setup)
    checked, added = {}, list[protocols.Search]()
    for path, task in tasks.items():
        for row in (record.read(path) or NO_CHOICES).searches:
            if task.is_search:
                added.append(row)
            else:
                checked[task.row] = row
    rows = other_rows.apply_checks(derived, checked) + added
    return structs.replace(chosen, searches=tuple(rows))


def _run_tasks(tasks: dict[Path, other_rows.RowTask], setup: PilotSetup) -> None:
    """Announce and run checks and searches, and store each result under its path."""
    estimates = [task.estimate_seconds() for task in tasks.values()]
    seconds = None if None in estimates else sum(filter(None, estimates))
    setup.admit(seconds)
    kinds = sorted({task.row.kind for task in tasks.values() if task.is_search})
    work = "checking the other algorithms' learning rates"
    if kinds:
        work = f"searching the learning rates of {', '.join(kinds)}"
    duration = f"; about {format_roughly(seconds)}" if seconds else ""
    setup.announce(f"Pilot: {work} on this CPU{duration}.")
    for path, task in tasks.items():
        with lock_records(path.parent), threadpool_limits(1):
            if record.read(path):  # another job was first
                continue
            results_folder.check_writable(path.parent)
            try:
                row = task.run()
            except Exception as error:  # noqa: BLE001 (the other rows can still run)
                setup.announce(
                    f"warning: {task.row.kind} keeps an untested learning rate, "
                    f"because its simulation failed ({loader.describe_failure(error)})"
                )
                continue
            record.write(path, PilotRecord(None, None, None, searches=(row,)))
        if task.is_search and not row.has_reached_target:
            setup.announce(
                f"warning: {row.kind} missed the target at every rate of its search on "
                f"{pluralize(row.ranks, 'rank')}, and counts as untuned"
            )
        if not task.is_search and row.lr < task.row.lr:
            form = " with large messages" if row.accumulation > 1 else ""
            setup.announce(
                f"{row.kind}{form} was unstable, and gets 1/{task.row.lr / row.lr:.0f} "
                "of its derived learning rate."
            )


def choose_machine(study: Study, machine: Machine | None) -> Machine | None:
    """Return the machine that launches a pilot's runs; None if they are simulated."""
    backend = tuned.tune_options(study.tables).backend
    needs_gpu = any(map(search_runs.needs_gpu, study.trials))
    needs_mpi = backend == "mpi" or (backend == "auto" and needs_gpu)
    can_launch = not environment.is_rank()
    return machine if needs_mpi and can_launch else None


def _run_pilot(
    study: Study, references: Sequence[Trial], folder: Path, setup: PilotSetup
) -> PilotRecord:
    """Choose for each reference, and return the settings that suit all of them."""
    keys, machine = resolve.list_for_pilot(study), choose_machine(study, setup.machine)
    choices, errors = [], []
    with tempfile.TemporaryDirectory(
        prefix=files.SCRATCH_PREFIX, dir=folder
    ) as scratch:
        protocol = find_protocol(study)
        pilots = [PilotRuns(x, Path(scratch), machine, protocol) for x in references]
        has_own_rows = gives_own_rows(study, references)
        _announce_start(pilots, setup, has_own_rows=has_own_rows)
        for runs in pilots:
            try:
                with _blaming_problem():
                    if has_own_rows and (chosen := _search_baseline(runs, keys)):
                        return chosen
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


def _announce_start(
    pilots: Sequence[PilotRuns], setup: PilotSetup, *, has_own_rows: bool
) -> None:
    estimate = baseline.estimate_seconds if has_own_rows else PilotRuns.estimate_seconds
    estimates = [estimate(runs) for runs in pilots]
    seconds = None if None in estimates else sum(filter(None, estimates))
    setup.admit(seconds)
    place = "on this CPU" if pilots[0].machine is None else "on one MPI rank"
    length = rules.EXPECTED_SHORT_RUNS * rules.SHORT_FRACTION + rules.EXPECTED_FULL_RUNS
    if has_own_rows:
        length = baseline.EXPECTED_BUDGETS
    duration = f"{len(pilots) * length:.0f} times the gradients of a trial"
    if seconds is not None:
        duration = format_roughly(seconds)
    setup.announce(f"Pilot: short runs of all-reduce {place}; about {duration}.")


def _search_baseline(runs: PilotRuns, keys: Sequence[str]) -> PilotRecord | None:
    found = baseline.search_baseline(runs, has_budget=BUDGET not in keys)
    if found is None:  # the rules for a shared rate explain why
        return None
    first = found.searches[0]
    # This cautious rate and budget serve any cell that has no row.
    lr = first.lr * (1 - runs.reference.optimizer.momentum) / (1 - first.momentum) / 2
    samples = math.ceil(2 * first.budget * runs.problem.samples)
    warning = found.warning + _describe_label(runs.reference)
    return PilotRecord(
        target_loss=found.target,
        lr=float(f"{lr:.3g}"),
        samples=samples if BUDGET in keys else None,
        warnings=(warning,) if found.warning else (),
        searches=tuple(found.searches),
    )


def _choose(runs: PilotRuns, keys: Sequence[str]) -> rules.Choice:
    reference = runs.reference
    return rules.choose(
        runs.train,
        None if LR in keys else reference.optimizer.lr,
        has_target=reference.measure.has_target,
        has_budget=BUDGET not in keys,
        guess_loss=runs.compute_guess_loss(),
    )


@contextmanager
def _blaming_problem() -> Iterator[None]:
    try:
        yield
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
    if chosen.lr is not None and not chosen.searches:
        settings["optimizer"] = f"lr = {chosen.lr}"
    if chosen.samples is not None and not chosen.searches:
        settings["study"] = f"budget = {{ samples = {chosen.samples} }}"
    lines = [f"    {line:32} # in [{table}]" for table, line in settings.items()]
    if chosen.searches:
        first = chosen.searches[0]
        momentum = f", Nesterov momentum {first.momentum}" if first.momentum else ""
        lines += [
            f"    # all-reduce on {reference.ranks} ranks: lr {first.lr}{momentum}",
            "    # the other learning rates follow from it; the report lists them",
        ]
    optimizer = reference.optimizer
    if chosen.lr is None and optimizer.kind == "sgd":
        lines.append(
            f"    # your lr runs with optimizer.momentum = {optimizer.momentum}"
        )
    if optimizer.scaling == "auto" and optimizer.kind in ADAM_KINDS:
        lines.append(
            "Algorithms with an Adam on each of n workers get sqrt(n) times lr."
        )
    return lines + [f"warning: {warning}" for warning in chosen.warnings]
