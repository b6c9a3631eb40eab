"""The internal ``check-rank`` command: one rank of a job launched by ``check``."""

import argparse

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import Verbs, add_command

DESCRIPTION = """\
Internal: run one rank of the contract tests. The check command launches it."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "check-rank",
        DESCRIPTION,
        "mpiexec -n 4 dsgd-bench check-rank mine.py:my_sgd 4 consensus",
    )
    verb.add_argument("name", help="algorithm to test")
    verb.add_argument("ranks", type=flags.ranks, help="expected number of ranks")
    verb.add_argument("contracts", nargs="+", help="contracts to test")
    verb.set_defaults(verb=check_rank)


def check_rank(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of the contract checks on MPI."""
    from dsgd_bench.testing import on_mpi

    on_mpi.run_check_rank(arguments.name, arguments.ranks, arguments.contracts)
    return 0
