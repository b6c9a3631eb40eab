"""The options ``--rerun-legacy`` and ``--rerun-disturbed``."""

import argparse
import os
import shlex
from typing import TYPE_CHECKING

from dsgd_bench.batch import slurm
from dsgd_bench.host import environment

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Study


def add_rerun_legacy_option(command: argparse.ArgumentParser) -> None:
    """Add the option to a command."""
    command.add_argument(
        "--rerun-legacy",
        action="store_true",
        help="run finished trials again if their time to target has the legacy "
        "definition (trace formats 1 to 8); the old results are moved aside",
    )


def set_aside_legacy(study: "Study", arguments: argparse.Namespace) -> None:
    """Move the study's legacy trials aside if the option is given."""
    if arguments.rerun_legacy:
        from dsgd_bench.study.reuse import legacy_trials

        legacy_trials.move_to_superseded(study, arguments.results)


def add_rerun_disturbed_option(command: argparse.ArgumentParser) -> None:
    """Add the option to a command that measures."""
    command.add_argument(
        "--rerun-disturbed",
        action="store_true",
        help="run finished trials again if their ranks lost CPU time to causes outside "
        "the job; the old results are moved aside",
    )


def set_aside_disturbed(study: "Study", arguments: argparse.Namespace) -> None:
    """Move the study's disturbed trials aside if the option is given."""
    if arguments.rerun_disturbed:
        from dsgd_bench.study.reuse import disturbed_trials

        disturbed_trials.set_aside(study, arguments.results)


def format_command_line(arguments: argparse.Namespace) -> str:
    """Return the command as typed, to which a report can add ``--rerun-disturbed``."""
    omitted = ("--rerun-disturbed", "--failed")
    words = [
        "dsgd-bench",
        *(word for word in arguments.command_words if word not in omitted),
    ]
    if environment.is_rank() and (ranks := environment.launcher_world_size()):
        is_srun = os.environ.get(slurm.VARIABLES.tasks) == str(ranks)
        words = ["srun" if is_srun else "mpiexec", "-n", str(ranks), *words]
    return shlex.join(words)
