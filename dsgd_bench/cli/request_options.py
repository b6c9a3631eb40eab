"""The options of the commands that take a study, and their `Request`.

To add an option that sets no study key, give it a row in `OPTIONS`, a field in
`spec.request`, and a line in `read_request`. `study.resolution` or `api.execution` then
reads that field. `study_options` has the options that change a study's keys.
"""

import argparse
import json
import shlex
from pathlib import Path
from typing import Any

from dsgd_bench.cli import study_options
from dsgd_bench.cli.arguments import MACHINE_HELP, add_results_option
from dsgd_bench.cli.output_options import add_output_options
from dsgd_bench.host import environment
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec import argument_types
from dsgd_bench.spec.network import DEFAULT_GPU_PRESET, DEFAULT_PRESET
from dsgd_bench.spec.request import (
    ClusterOptions,
    Command,
    Option,
    PlanOptions,
    Request,
)

STUDY_HELP = "study file, or the name of a shipped study, such as sweep"


def _row(commands: str, text: str, **keywords: Any) -> tuple[list[str], dict[str, Any]]:
    return commands.split(), keywords | {"help": text}


OPTIONS = {
    "--machine": _row(
        "run simulate submit plan tune efficiency status",
        f"{MACHINE_HELP} (default: this host, with default settings)",
        type=Path,
    ),
    "--profile": _row(
        "simulate tune efficiency",
        "simulated network: a preset name, or a machine profile written by probe "
        "(default: the machine file's; or else, for a search, profile.json if it "
        f"exists; or else {DEFAULT_PRESET}, or {DEFAULT_GPU_PRESET} with GPUs)",
        metavar="P",
    ),
    "--gpus-per-node": _row(
        "run simulate submit plan tune status",
        "number of GPUs per node, each with one rank (default: from the job, the "
        "machine file or the profile)",
        type=argument_types.parse_rank_count,
        metavar="N",
    ),
    "--bandwidth": _row(
        "run simulate submit plan tune",
        "simulated bandwidth of a node, all NICs together, in bit/s, such as 25G "
        "(default: from the machine file or the profile)",
        type=argument_types.parse_bandwidth,
        metavar="R",
    ),
    "--transport": _row(
        "run submit plan tune",
        "how ranks on one node exchange vectors in host memory; mpi uses MPI calls "
        "instead of shared memory (default: from the machine file, or auto)",
        choices=("auto", "shared", "mpi"),
    ),
    "--ranks": _row(
        "run simulate submit plan tune",
        "use these numbers of ranks; if the study has them all, run, submit and plan "
        "select its trials of these sizes (default: the sizes of the study)",
        type=argument_types.parse_rank_counts,
        action="extend",
        metavar="N,N,...",
    ),
    "--trials": _row(
        "run plan",
        "take only the trials listed in FILE, with one trial id at the start of each "
        "line (default: all trials)",
        type=Path,
        metavar="FILE",
    ),
    "--retry-failed": _row(
        "run plan",
        "inside an MPI job, repeat a benchmark's failed trials instead of continuing "
        "past them; all other runs repeat failed trials anyway",
        action="store_true",
    ),
    "--confirm": _row(
        "run simulate submit plan",
        "race the best rival and the best all-reduce of the largest size on further "
        "seeds, as a sweep of your own model or data always does",
        action="store_true",
    ),
    "--until-significant": _row(
        "run simulate plan",
        "add repeats, up to N per configuration, until the interval of each speedup "
        "over AllReduce-SGD spans at most a factor of 1.2 each way (default: only the "
        "study's repeats)",
        type=argument_types.parse_count,
        metavar="N",
    ),
    "--tune": _row(
        "run simulate submit plan",
        "first tune every algorithm, as dsgd-bench tune does, and use the tuned study",
        action="store_true",
    ),
    "--rerun-disturbed": _row(
        "run submit plan",
        "also repeat the trials that earlier commands have left disturbed, or whose "
        "form a faulty probe chose; the old results are moved aside",
        action="store_true",
    ),
    "--save-models": _row(
        "run simulate submit plan",
        "save each trial's final model, and the model that met the target, in the "
        "trial's folder; trials that finished without them are run again",
        action="append_const",
        dest="set",
        const="measure.save_models=true",
    ),
    "--timing-only": _row(
        "run simulate submit plan",
        "measure the cluster in minutes: time a few steps of each algorithm in every "
        "condition and size, and train nothing to a target",
        action="append_const",
        dest="set",
        const="study.timing_only=true",
    ),
    "--compute-from": _row(
        "simulate",
        f"resample gradient times from the {TRACE} of a measured run (default: the "
        "study's [compute] table)",
        metavar="TRACE",
    ),
    "--seed": _row(
        "simulate",
        "scheduler seed, which orders simultaneous events (default: the study's "
        "network.seed, or 0)",
        type=argument_types.parse_seed,
        metavar="S",
    ),
    "--on-cpu": _row(
        "simulate",
        "model transfers as taking CPU time away from gradient computation, as "
        "measured in the machine profile",
        action="store_true",
    ),
    "-j": _row(
        "simulate tune efficiency",
        "number of trials or searches to simulate in parallel; it does not affect the "
        "results (default: one search per core; as many trials as cores and memory "
        "allow, at most 4 outside a Slurm job)",
        type=argument_types.parse_count,
        metavar="N",
    ),
}
"""The commands that take each option, and its arguments of ``add_argument``."""

HIDDEN = {"help": argparse.SUPPRESS}  # the resolution rejects the option with a reason

OWN_KEYWORDS: dict[tuple[str, str], dict[str, Any]] = {
    ("submit", "--machine"): {
        "required": True,
        "help": f"{MACHINE_HELP}; it must have a [slurm] or [local] table (required)",
    },
    ("run", "--bandwidth"): HIDDEN,
    ("submit", "--bandwidth"): HIDDEN,
    ("plan", "--bandwidth"): HIDDEN,
}
"""The arguments of ``add_argument`` that differ for one command."""


def add_request_options(
    command: argparse.ArgumentParser, name: str, study_help: str = STUDY_HELP
) -> None:
    """Add the study argument and the shared options to the command `name`."""
    study_options.add_study_and_sizes(command, study_help)
    add_results_option(command)
    for flag, (commands, keywords) in OPTIONS.items():
        if name in commands:
            command.add_argument(flag, **keywords | OWN_KEYWORDS.get((name, flag), {}))
        elif "dest" not in keywords:  # `read_request` then needs no special case
            command.set_defaults(**{flag.lstrip("-").replace("-", "_"): None})
    if name in ("run", "simulate", "plan"):
        add_output_options(command)
    if name != "efficiency":
        hidden = ["--precision"] if name == "simulate" else []  # rejected with a reason
        study_options.add_model_options(command, hidden=hidden)


def read_request(arguments: argparse.Namespace, command: Command) -> Request:
    """Return the request of a command that has `add_request_options`."""
    changes = list(arguments.set)
    if arguments.compute_from:
        changes.append(_format_resampling(arguments.compute_from))
    flags = {change.flag for change in changes if isinstance(change, Option)}
    return Request(
        command=command,
        study=arguments.study,
        changes=tuple(changes),
        ranks=tuple(arguments.ranks or ()),
        trials=arguments.trials,
        cluster=ClusterOptions(
            machine=arguments.machine,
            profile=arguments.profile,
            gpus_per_node=arguments.gpus_per_node,
            bandwidth=arguments.bandwidth,
            transport=arguments.transport,
            seed=arguments.seed,
            on_cpu=bool(arguments.on_cpu),
        ),
        plan=PlanOptions(
            confirms=bool(arguments.confirm),
            max_repeats=arguments.until_significant or 0,
            tunes=bool(arguments.tune),
            reruns_disturbed=bool(arguments.rerun_disturbed),
        ),
        results=arguments.results,
        is_part=bool(arguments.ranks or "--nodes" in flags),
        processes=arguments.j,
        line=_format_command_line(arguments),
    )


def _format_resampling(path: str) -> str:
    """Return the study override that resamples gradient times from a trace."""
    values = {"mode": "resampled", "trace": path, "distribution": "constant"}
    items = [f"{key}={json.dumps(value)}" for key, value in values.items()]
    return f"compute={{{', '.join([*items, 'seconds=0.0', 'variation=0.0'])}}}"


def _format_command_line(arguments: argparse.Namespace) -> str:
    """Return the command as typed, to which a report can add ``--rerun-disturbed``.

    It is empty inside an MPI job, because the launcher and its options are unknown.
    """
    if environment.is_rank():
        return ""
    omitted = ("--rerun-disturbed", "--failed")
    words = [x for x in arguments.command_words if not x.startswith(omitted)]
    return shlex.join(["dsgd-bench", *words])
