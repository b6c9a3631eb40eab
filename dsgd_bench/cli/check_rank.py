"""The internal ``check-rank`` command: one rank of a job launched by ``check``."""

import argparse

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import Verbs


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = verbs.add_parser("check-rank", help="be one rank for check")
    verb.add_argument("name")
    verb.add_argument("ranks", type=flags.ranks)
    verb.add_argument("contracts", nargs="+")
    verb.set_defaults(verb=check_rank)


def check_rank(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of the contract checks on MPI."""
    from dsgd_bench.testing import on_mpi

    on_mpi.on_rank(arguments.name, arguments.ranks, arguments.contracts)
    return 0
