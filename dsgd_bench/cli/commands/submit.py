"""The ``submit`` command: submission of a study's missing trials as batch jobs."""

import argparse
from pathlib import Path

from dsgd_bench.cli.rerun import add_rerun_legacy_option
from dsgd_bench.cli.verb_parts import (
    MACHINE_HELP,
    Subparsers,
    add_command,
    add_results_option,
    add_study_arguments,
    read_study_for_mpi,
    warn_about_mpi_bugs,
)

DESCRIPTION = """\
Submit the unfinished trials of a study to Slurm or to a local queue, as
configured in the machine file. Use status to follow their progress."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "submit",
        DESCRIPTION,
        "dsgd-bench submit smoke --machine slurm-cpu --dry-run",
        "dsgd-bench submit smoke --machine workstation",
    )
    add_study_arguments(command)
    command.add_argument(
        "--machine",
        type=Path,
        required=True,
        help=f"{MACHINE_HELP}; it must have a [slurm] or [local] table (required)",
    )
    add_results_option(command)
    command.add_argument(
        "--dry-run",
        action="store_true",
        help="print the job scripts without submitting them",
    )
    command.add_argument(
        "--failed", action="store_true", help="submit only the trials that failed"
    )
    add_rerun_legacy_option(command)
    command.set_defaults(verb=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Submit the missing trials to the batch system, or print a dry run."""
    from dsgd_bench.batch.groups import Submission
    from dsgd_bench.cli.commands import submit_table
    from dsgd_bench.config import shipped
    from dsgd_bench.study import unhashed_results

    study, machine = read_study_for_mpi(arguments)
    overrides, results = tuple(arguments.set), arguments.results.resolve()
    study = unhashed_results.adopt(study, results, record=not arguments.dry_run)
    machine_file = shipped.machine_file(arguments.machine)
    order = Submission(study, overrides, machine, machine_file, results)
    warn_about_mpi_bugs(study, machine, order.max_nodes)
    action = (
        submit_table.print_dry_run if arguments.dry_run else submit_table.submit_jobs
    )
    action(order, failed=arguments.failed, rerun_legacy=arguments.rerun_legacy)
    return 0
