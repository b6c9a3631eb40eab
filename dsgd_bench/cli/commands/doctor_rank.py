"""The internal ``doctor-rank`` command: one rank of a job launched by ``doctor``."""

import argparse

from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.spec import argument_types

DESCRIPTION = """\
Internal: run one rank of the diagnostic job. The doctor command launches it."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "doctor-rank",
        DESCRIPTION,
        "mpiexec -n 2 dsgd-bench doctor-rank 2 auto",
    )
    command.add_argument(
        "ranks", type=argument_types.parse_rank_count, help="expected number of ranks"
    )
    command.add_argument("mode", help="progress setting of the machine file")
    command.add_argument("--no-ipc", action="store_true", help="do not test GPU IPC")
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of the diagnostic job."""
    from dsgd_bench.study import doctor

    return doctor.run_rank(
        arguments.ranks, arguments.mode, tests_ipc=not arguments.no_ipc
    )
