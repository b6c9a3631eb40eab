"""The internal ``check-rank`` command: one rank of a job launched by ``check``."""

import argparse

from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.spec import argument_types

DESCRIPTION = """\
Internal: run one rank of the contract tests. The check command launches it."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "check-rank",
        DESCRIPTION,
        "mpiexec -n 4 dsgd-bench check-rank mine.py:my_sgd 4 consensus",
    )
    command.add_argument("name", help="algorithm to test")
    command.add_argument(
        "ranks", type=argument_types.parse_rank_count, help="expected number of ranks"
    )
    command.add_argument("contracts", nargs="+", help="contracts to test")
    command.add_argument(
        "--transport",
        choices=("auto", "shared", "mpi"),
        default="auto",
        help="transport for vectors within a node (default: auto)",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of the contract checks on MPI."""
    from dsgd_bench.testing import on_mpi

    on_mpi.run_check_rank(
        arguments.name, arguments.ranks, arguments.contracts, arguments.transport
    )
    return 0
