"""The internal ``doctor-rank`` command: one rank of a job launched by ``doctor``."""

import argparse

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import Verbs


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = verbs.add_parser("doctor-rank", help="be one rank for doctor")
    verb.add_argument("ranks", type=flags.ranks)
    verb.add_argument("mode")
    verb.set_defaults(verb=doctor_rank)


def doctor_rank(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of the diagnostic job."""
    from dsgd_bench.study import doctor

    return doctor.on_rank(arguments.ranks, arguments.mode)
