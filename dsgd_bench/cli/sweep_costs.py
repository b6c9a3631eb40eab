"""The GPU-hours of a large model's sweep, and the command that cuts them most."""

import argparse
import shlex
from collections.abc import Sequence

from dsgd_bench.cli import command_pilot
from dsgd_bench.cli.job_costs import format_hours
from dsgd_bench.config.cells import forms
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import workload_costs
from dsgd_bench.study.pilot.duration import find_plain

MIN_SAVING = 0.1
"""Least fraction of the cost that the advised command saves."""

SIZE_OPTIONS = ("--nodes", "--ranks", "--set=study.ranks", "--set=study.nodes")


def describe(
    study: Study, arguments: argparse.Namespace, machine: Machine
) -> list[str]:
    """Return the lines on a large model's cost; none for another study."""
    if not workload_costs.is_large_model(study, machine):
        return []
    setup = command_pilot.choose_setup(study, arguments, machine)
    known = workload_costs.find_gradient_seconds(find_plain(study))
    seconds = known or workload_costs.ASSUMED_SECONDS
    unit = "GPU-hours"
    if not workload_costs.uses_gpus(study, machine):
        unit = "rank-hours (GPU-hours with a GPU per rank)"
    cost = workload_costs.estimate(study, setup, seconds)
    lines = [
        f"estimated cost at {1000 * seconds:.3g} ms per gradient: "
        f"{format_hours(cost.total)} {unit}",
        _describe_parts(cost),
    ]
    if not known:
        lines.append(
            "    that gradient time is assumed: scale the cost to yours, or give it to "
            "plan as --gradient-time"
        )
    if machine.slurm and not machine.links.bandwidth:
        lines.append(
            "    it includes waiting for links of 10 Gbit/s: give yours as "
            "links.bandwidth in the machine file"
        )
    options, changes = _choose_options(study)
    try:
        cheaper = workload_costs.estimate(study, setup, seconds, changes)
    except ConfigError:  # as with zipped sizes
        return lines
    if cheaper.total < (1 - MIN_SAVING) * cost.total:
        lines += [
            f"this command cuts it to {format_hours(cheaper.total)}:",
            f"    {_format_command(arguments, machine, options)}",
            _describe_parts(cheaper),
        ]
    return lines


def _describe_parts(cost: workload_costs.SweepCost) -> str:
    return (
        f"    pilot {format_hours(cost.pilot)} ({pluralize(cost.pilot_runs, 'run')}), "
        f"training {format_hours(cost.training)} ({pluralize(cost.trials, 'trial')}), "
        f"evaluation {format_hours(cost.evaluation)}"
    )


def _choose_options(study: Study) -> tuple[list[str], list[str]]:
    """Return the options for only the largest size with probes, and their overrides."""
    options, changes = [], []
    if len({trial.mpi_ranks for trial in study.trials}) > 1:
        largest = max(study.trials, key=lambda trial: trial.mpi_ranks)
        if "nodes" in study.tables["study"]:
            options += ["--nodes", str(largest.nodes)]
            changes.append(f"study.nodes={largest.nodes}")
        else:
            changes.append(f"study.ranks={largest.mpi_ranks}")
            options += ["--set", changes[-1]]
    form_options = forms.read_options(study.tables)
    if form_options and not form_options.probe:
        options.append("--probe-forms")
        changes.append("forms.probe=true")
    return options, changes


def _format_command(
    arguments: argparse.Namespace, machine: Machine, options: Sequence[str]
) -> str:
    """Return the user's command with `options`, which replace its sizes."""
    command, *words = arguments.command_words
    if command == "plan":
        command = "submit" if machine.batch else "run"
    replaces_size = options[0] != "--probe-forms"
    kept = []
    while words:
        word = words.pop(0)
        has_value = word in ("--nodes", "--ranks", "--set")
        option = [word, words.pop(0)] if has_value else [word]
        if not (replaces_size and "=".join(option).startswith(SIZE_OPTIONS)):
            kept += option
    return shlex.join(["dsgd-bench", command, *kept, *options])
