"""The cost of a workload's sweep, and the command that trains only its contenders."""

import argparse
import shlex
from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.cli.applied_rates import CONTENDERS_NOTE
from dsgd_bench.cli.job_costs import format_hours
from dsgd_bench.config import select_ranks
from dsgd_bench.config.cells import forms
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import format_roughly, pluralize
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import workload_costs
from dsgd_bench.study.form_probes import CONTENDERS_SECONDS
from dsgd_bench.study.pilot.duration import find_plain
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.workload_costs import Stage, SweepCost

SIZE_OPTIONS = ("--nodes", "--ranks", "--set=study.ranks", "--set=study.nodes")

EMULATION_OPTIONS = ("--gradient-time", "--set=compute.seconds", "--set=compute.mode")
"""The options with which gradients are emulated, and therefore stay on CPUs."""

UNUSED_OPTIONS = ("--tune", "--probe-forms", "--verbose")
"""Options without a value that the advised command rejects or does not need."""

VALUE_OPTIONS = ("--nodes", "--ranks", "--gradient-time", "--set")
"""Options with a value that the advised command may replace."""

MEASURED, ON_GPUS = "compute.mode=measured", "compute.device=cuda"


class Summary(NamedTuple):
    """The lines on a sweep's cost, and the seconds of the whole and of its pilot.

    The seconds are None if the gradient time is only assumed.
    """

    lines: list[str]
    seconds: float | None
    pilot_seconds: float | None
    has_advice: bool


def summarize(
    study: Study, arguments: argparse.Namespace, setup: PilotSetup
) -> Summary | None:
    """Return the cost that remains of a workload's sweep; None for another study."""
    if not workload_costs.is_workload_sweep(study):
        return None
    study = _select_ranks(study, arguments)
    machine, confirms = setup.machine or Machine(), arguments.confirm
    known = workload_costs.find_gradient_seconds(study)
    seconds = known or workload_costs.ASSUMED_SECONDS
    unit = "GPU-hours" if workload_costs.uses_gpus(study, machine) else "rank-hours"
    emulates_gpus = emulates_gpu_gradients(study, machine)
    cost = workload_costs.estimate(
        study, setup, seconds, [ON_GPUS] if emulates_gpus else []
    )
    total = cost.total(confirms=confirms)
    if not total.runs:
        return Summary([], 0.0, 0.0, has_advice=False)

    lines = [
        f"estimated cost at {1000 * seconds:.3g} ms per gradient: "
        + _describe_total(total, unit),
        *_describe_parts(cost, unit, confirms=confirms),
        *_describe_assumptions(machine, is_timed=bool(known)),
    ]
    advice = []
    if total.seconds > CONTENDERS_SECONDS:
        advice = _advise(study, arguments, setup, seconds, unit)
    if not known:
        return Summary(lines + advice, None, None, bool(advice))
    return Summary(lines + advice, total.seconds, cost.pilot.seconds, bool(advice))


def announce(
    study: Study, arguments: argparse.Namespace, setup: PilotSetup
) -> Summary | None:
    """Print the summary of a long sweep that is about to run, once; return it."""
    if "sweep_summary" not in arguments:
        summary = arguments.sweep_summary = summarize(study, arguments, setup)
        if summary and (
            summary.has_advice or (summary.seconds or 0) > CONTENDERS_SECONDS
        ):
            for line in summary.lines:
                printing.print_stderr(line)
    announced: Summary | None = arguments.sweep_summary
    return announced


def estimate_seconds(
    study: Study, arguments: argparse.Namespace, setup: PilotSetup
) -> float | None:
    """Return the duration of a workload's sweep, if its gradient time is known."""
    if (seconds := workload_costs.find_gradient_seconds(study)) is None:
        return None
    cost = workload_costs.estimate(_select_ranks(study, arguments), setup, seconds)
    return cost.total(confirms=arguments.confirm).seconds


def _select_ranks(study: Study, arguments: argparse.Namespace) -> Study:
    return (
        select_ranks(study, arguments.ranks)
        if getattr(arguments, "ranks", None)
        else study
    )


def emulates_gpu_gradients(study: Study, machine: Machine) -> bool:
    """Return whether a given gradient time stands for that of the jobs' GPUs."""
    compute = find_plain(study).compute
    is_open = "device" not in study.tables.get("compute", {})
    is_emulated = compute.mode == "emulated" and not compute.parameters
    return is_open and is_emulated and workload_costs.uses_gpus(study, machine)


def _describe_total(stage: Stage, unit: str) -> str:
    return f"{format_hours(stage.hours)} {unit}, in {format_roughly(stage.seconds)}"


def _describe_parts(cost: SweepCost, unit: str, *, confirms: bool) -> list[str]:
    """Return the lines that divide the hours by stage and by phase."""
    stages = []
    for name, stage in cost._asdict().items():
        if stage.runs and (confirms or name != "confirmation"):
            runs = pluralize(stage.runs, "run")
            stages.append(f"{name} {format_hours(stage.hours)} ({runs})")
    setup, training, evaluation = (
        format_hours(seconds / 3600)
        for seconds in cost.total(confirms=confirms).rank_seconds
    )
    lines = [
        f"    by stage: {', '.join(stages)}",
        f"    by phase: set-up {setup}, training {training}, evaluation {evaluation}",
    ]
    if cost.confirmation.runs and not confirms:
        added = _describe_total(cost.confirmation, unit)
        lines.append(f"    --confirm adds up to {added}")
    return lines


def _describe_assumptions(machine: Machine, *, is_timed: bool) -> list[str]:
    lines = []
    if not is_timed:
        lines.append(
            "    that gradient time is assumed: give yours to plan as --gradient-time"
        )
    if machine.slurm and not machine.links.bandwidth:
        lines.append(
            "    links of 10 Gbit/s are assumed: give yours as links.bandwidth in the "
            "machine file"
        )
    return lines


def _advise(
    study: Study,
    arguments: argparse.Namespace,
    setup: PilotSetup,
    seconds: float,
    unit: str,
) -> list[str]:
    """Return the command with ``--contenders`` and its cost, unless that is in use."""
    machine, form_options = setup.machine or Machine(), forms.read_options(study.tables)
    if form_options is None or form_options.contenders:
        return []
    options, changes = ["--contenders"], ["forms.contenders=true"]
    replaced: list[str] = []
    # Unlike plan, submit has no --ranks.
    has_selection = machine.batch and getattr(arguments, "ranks", None)
    if has_selection or len({trial.mpi_ranks for trial in study.trials}) > 1:
        largest = max(study.trials, key=lambda trial: trial.mpi_ranks)
        replaced += SIZE_OPTIONS
        if "nodes" in study.tables["study"]:
            changes.append(f"study.nodes={largest.nodes}")
            options += ["--nodes", str(largest.nodes)]
        else:
            changes.append(f"study.ranks={largest.mpi_ranks}")
            options += ["--set", changes[-1]]
    if emulates_gpu_gradients(study, machine):
        replaced += EMULATION_OPTIONS
        changes += [MEASURED, ON_GPUS]
        if "--workload" not in arguments.shorthands:  # which implies it
            options += ["--set", MEASURED]
    try:
        cost = workload_costs.estimate(study, setup, seconds, changes)
    except ConfigError:  # as with zipped sizes
        return []
    total = _describe_total(cost.total(confirms=arguments.confirm), unit)
    lines = [
        f"training only the rows that could win takes {total}:",
        f"    {_format_command(arguments, machine, options, replaced)}",
        *_describe_parts(cost, unit, confirms=arguments.confirm),
    ]
    if any(trial.origins.get("rate") == "written" for trial in study.trials):
        lines.append(f"    {CONTENDERS_NOTE}")
    return lines


def _format_command(
    arguments: argparse.Namespace,
    machine: Machine,
    options: Sequence[str],
    replaced: Sequence[str],
) -> str:
    """Return the user's command with `options`, and without the `replaced` ones."""
    command, *words = arguments.command_words
    if command == "plan":
        command = "submit" if machine.batch else "run"
    kept: list[str] = []
    while words:
        word = _expand_abbreviation(words.pop(0))
        option = [word, words.pop(0)] if word in VALUE_OPTIONS else [word]
        text = "=".join(option).replace(" ", "")
        is_replaced = any(text.startswith(f"{name}=") for name in replaced)
        if not (is_replaced or word in UNUSED_OPTIONS):
            kept += option
    return shlex.join(["dsgd-bench", command, *kept, *options])


def _expand_abbreviation(word: str) -> str:
    """Return a word with the full name of an option that the advice may remove."""
    flag, equals, value = word.partition("=")
    if flag.startswith("--") and flag != "--":
        for name in (*VALUE_OPTIONS, *UNUSED_OPTIONS):
            if name.startswith(flag):
                return name + equals + value
    return word
