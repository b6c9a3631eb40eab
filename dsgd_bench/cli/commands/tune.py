"""The ``tune`` command: hyperparameter search for every algorithm of a study."""

import argparse
import shlex
from pathlib import Path

from dsgd_bench.cli import exit_codes, tune_option
from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.cli.request_options import add_request_options, read_request
from dsgd_bench.host import environment
from dsgd_bench.io import printing

DESCRIPTION = """\
Search the learning rate, momentum and own settings of every algorithm under
each condition of a study, with equal effort, and write a study file with the
best settings. The same command resumes an interrupted search."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "tune",
        DESCRIPTION,
        "dsgd-bench tune smoke",
        "dsgd-bench tune mine.toml --set tune.trials=40 --out mine-tuned.toml",
    )
    command.add_argument(
        "--out",
        type=Path,
        metavar="FILE",
        help="study file to write (default: NAME-tuned.toml in the results folder)",
    )
    add_request_options(command, "tune")
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Tune a study, print the chosen settings, and name the file that has them."""
    environment.limit_threads()
    from dsgd_bench.config import networks
    from dsgd_bench.study.resolution import resolve

    resolution = resolve(read_request(arguments, "tune"))
    tuned, path = tune_option.tune_and_print(resolution, arguments.out)
    study = resolution.study
    is_simulated = any(trial.measure.needs_simulator for trial in study.trials)
    command = "simulate" if is_simulated or networks.has_network(study) else "run"
    printing.print_line(f"next: dsgd-bench {command} {shlex.quote(str(path))}")
    if any(outcome.error for outcome in tuned.outcomes):
        return exit_codes.FAILED
    return exit_codes.TARGET_MISSED if tuned.missed else 0
