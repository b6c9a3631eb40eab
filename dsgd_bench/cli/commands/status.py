"""The ``status`` command: progress of a study and of its batch jobs."""

import argparse

from dsgd_bench.cli.verb_parts import (
    Subparsers,
    add_command,
    add_results_option,
    add_study_arguments,
)

DESCRIPTION = """\
Show the progress of a study's trials and the state of its batch jobs."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers, "status", DESCRIPTION, "dsgd-bench status results/smoke"
    )
    add_study_arguments(
        command, "results folder of a study, such as results/smoke, or a study file"
    )
    add_results_option(command)
    command.set_defaults(verb=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Print how many trials are finished, failed, running, queued or missing."""
    from dsgd_bench import config
    from dsgd_bench.cli.commands.status_table import print_status
    from dsgd_bench.study.status import read_status

    if arguments.study.is_dir():
        print_status(read_status(arguments.study))
    else:
        study = config.read_study(arguments.study, arguments.set)
        print_status(read_status(arguments.results / study.name, study))
    return 0
