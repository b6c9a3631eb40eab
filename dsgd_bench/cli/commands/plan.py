"""The ``plan`` command: cost estimates for a study."""

import argparse

from dsgd_bench.cli.verb_parts import (
    Subparsers,
    add_command,
    add_machine_option,
    add_study_arguments,
    read_study_and_machine,
    warn_about_mpi_bugs,
)
from dsgd_bench.io import printing

DESCRIPTION = """\
Validate a study and list its trials with their estimated memory use, traffic
and duration. Nothing is run."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers, "plan", DESCRIPTION, "dsgd-bench plan smoke --set study.ranks=8"
    )
    add_study_arguments(command)
    add_machine_option(command)
    command.set_defaults(verb=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Print the estimated cost of a study without running it."""
    from dsgd_bench.cli.commands.plan_table import print_plan
    from dsgd_bench.study.plan import capacity_warnings

    study, machine = read_study_and_machine(arguments)
    print_plan(study)
    warn_about_mpi_bugs(study, machine)
    for warning in capacity_warnings(study, machine):
        printing.print_stderr(f"dsgd-bench: {warning}")
    return 0
