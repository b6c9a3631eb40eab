"""The duration of a command's pilot and trials, and the options that shorten it."""

import argparse
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dsgd_bench.cli import sweep_costs
from dsgd_bench.config import networks, read_study, select_ranks
from dsgd_bench.config.cells import problem_parts, resolve, throttle
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import format_roughly, pluralize
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import plan, process_count, requested_gpus, workload_costs
from dsgd_bench.study.pilot import calibration, duration
from dsgd_bench.study.pilot.runs import is_workload, list_references
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.pilot.target_steps import read_steps

PREVIEW_NOTE = (
    "dsgd-bench: a pilot will first choose the settings that the study leaves open"
)

LONG_SECONDS = 600
"""Duration of a pilot and its trials from which a command says how to shorten it."""

MIN_SAVING = 0.1
"""Least fraction of the duration that an advised option saves."""

BUDGET_DIVISOR, SMALL_SAMPLE = 4, 512
"""The advised reduction of the budget, and the advised ``measure.sample``."""

PLACEHOLDERS = {
    resolve.TARGET: "measure.target.loss=LOSS",
    resolve.LR: "optimizer.lr=RATE",
    resolve.BUDGET: "study.budget.samples=N",
}
"""The overrides with which a user makes the pilot's choices."""


class Remedy(NamedTuple):
    """Options that shorten a command, the overrides that they make, and their price."""

    options: str
    changes: Sequence[str]
    effect: str


def announce(
    study: Study, arguments: argparse.Namespace, setup: PilotSetup, *, is_preview: bool
) -> float | None:
    """Print the duration of a study that needs a pilot; return the pilot's seconds."""
    pilot = _estimate_pilot(study, setup)
    is_planned = is_preview or arguments.nodes_of == "machine"
    if is_planned and _has_summary(study, setup):  # the command prints it later
        if not is_preview:
            _announce_runs(study, setup, pilot)
        return pilot
    total = _add_trials(pilot, study, arguments, setup)
    if is_preview and pilot is None:
        printing.print_stderr(f"{PREVIEW_NOTE}; its duration cannot be estimated here")
    elif is_preview and pilot is not None:
        printing.print_stderr(f"{PREVIEW_NOTE}, in about {format_roughly(pilot)}")
    elif pilot and total and total > pilot:
        printing.print_stderr(
            f"A pilot of about {format_roughly(pilot)} comes first; the whole command "
            f"takes about {format_roughly(total)}."
        )
    _announce_runs(study, setup, pilot, is_preview=is_preview)
    if _has_summary(study, setup):
        summary = sweep_costs.announce(study, arguments, setup)
        if summary and summary.has_advice:
            return pilot
    may_be_long = total is None and any(map(requested_gpus.needs_gpu, study.trials))
    if may_be_long or (total or 0) > LONG_SECONDS:
        lines = list(_advise(study, arguments, setup, total))
        for line in ["To shorten this, add any of these:", *lines] if lines else ():
            printing.print_stderr(line)
    return pilot


def _has_summary(study: Study, setup: PilotSetup) -> bool:
    """Return whether `sweep_costs` estimates the command, which is not simulate."""
    return setup.machine is not None and workload_costs.is_workload_sweep(study)


def _announce_runs(
    study: Study, setup: PilotSetup, seconds: float | None, *, is_preview: bool = False
) -> None:
    """Print the runs of a workload's pilot, and check that this host may take them."""
    for part in problem_parts.list_unpiloted(study).values():
        if is_workload(part) and (runs := duration.forecast(part, setup).runs):
            printing.print_stderr(_describe_runs(runs))
            if not (is_preview or setup.uses_mpi(part)):
                setup.admit(seconds)


def _describe_runs(runs: Sequence[Trial]) -> str:
    ranks = pluralize(max(trial.mpi_ranks for trial in runs), "rank")
    place = "in the simulator" if runs[0].network else f"on up to {ranks}"
    return (
        f"Pilot: about {pluralize(len(runs), 'run')} {place}. They are stored, so the "
        "same command resumes."
    )


def _estimate_pilot(study: Study, setup: PilotSetup) -> float | None:
    estimates = []
    for part in problem_parts.list_unpiloted(study).values():
        is_found = setup.results.is_dir() and calibration.find_record(
            part, setup.results, setup.max_ranks
        )
        if not is_found:
            estimates.append(duration.estimate_seconds(part, setup))
    return _sum_if_known(estimates)


def _add_trials(
    pilot: float | None, study: Study, arguments: argparse.Namespace, setup: PilotSetup
) -> float | None:
    """Add the runs that the command itself makes, at their likely budgets."""
    if pilot is None or arguments.nodes_of == "machine":
        return pilot
    if _has_summary(study, setup):
        return sweep_costs.estimate_seconds(study, arguments, setup)
    for index, part in problem_parts.list_unpiloted(study).items():
        if is_workload(part):
            chosen = duration.forecast(part, setup).chosen
            study = calibration.apply_record(study, chosen, index)
    processes, machine = 1, setup.machine or Machine()
    if arguments.nodes_of == "network":
        study = networks.with_simulated_network(study, arguments.profile)
        costs = plan.estimate_costs(study)
        processes = arguments.j or process_count.choose_processes(costs)
    else:
        study = throttle.with_throttle(study, machine, arguments.rank_nodes)
        if ranks := getattr(arguments, "ranks", None):
            study = select_ranks(study, ranks)
    confirms = getattr(arguments, "confirm", False)
    trials = workload_costs.estimate_timed_runs(study, machine, confirms=confirms)
    return pilot + (trials or 0) / processes


def _sum_if_known(estimates: Sequence[float | None]) -> float | None:
    return None if None in estimates else sum(filter(None, estimates))


def _advise(
    study: Study, arguments: argparse.Namespace, setup: PilotSetup, total: float | None
) -> Iterator[str]:
    """Yield a line for each remedy that helps, with the duration that remains."""
    for remedy in _list_remedies(study, arguments.set):
        line = f"    {remedy.options}  # {remedy.effect}"
        if total is None or not remedy.changes:
            yield line
            continue
        try:
            changed = read_study(study, remedy.changes)
            pilot = _estimate_pilot(changed, setup)
            shorter = _add_trials(pilot, changed, arguments, setup)
        except ConfigError:  # it does not suit the study's other settings
            continue
        if shorter is not None and shorter < (1 - MIN_SAVING) * total:
            yield f"{line}; about {format_roughly(shorter)}"


def _list_remedies(study: Study, given: Sequence[str]) -> Iterator[Remedy]:
    """Yield the remedies that do not conflict with the `given` overrides."""
    *_, part = problem_parts.list_unpiloted(study).values()
    reference, open_keys = list_references(part)[0], resolve.list_for_pilot(part)
    steps = read_steps(calibration.with_target_steps(part))
    if steps and resolve.TARGET in open_keys:
        steps = max(1, steps // BUDGET_DIVISOR)
        changes = [f"tune.target_steps={steps}"]
        yield Remedy(f"--target-steps {steps}", changes, "a quarter of the training")
    elif open_keys and reference.budget.samples:
        samples = max(1, reference.budget.samples // BUDGET_DIVISOR)
        change = f"study.budget.samples={samples}"
        yield Remedy(f"--set {change}", [change], "a quarter of the training")
    is_limited = open_keys and is_workload(part)  # by its pilot
    if not (is_limited or 0 < reference.measure.sample <= SMALL_SAMPLE):
        change = f"measure.sample={SMALL_SAMPLE}"
        yield Remedy(f"--set {change}", [change], "noisier losses")
    if not any(x.startswith(("axes.algorithms", "algorithm.kind")) for x in given):
        changes = ['axes.algorithms=["adpsgd"]']
        yield Remedy("--algorithms adpsgd", changes, "one rival of all-reduce")
    if not any(x.startswith(("axes.slowdowns", "slowdown")) for x in given):
        changes = ['axes.slowdowns=["none", "2x"]']
        yield Remedy("--slowdowns none,2x", changes, "two conditions")
    if open_keys:
        options = " ".join(f"--set {PLACEHOLDERS[key]}" for key in open_keys)
        yield Remedy(options, [], "no pilot, and one rate for all algorithms")
