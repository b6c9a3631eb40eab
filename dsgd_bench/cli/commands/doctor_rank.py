"""The internal ``doctor-rank`` command: one rank of a job launched by ``doctor``."""

import argparse

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import Verbs, add_command

DESCRIPTION = """\
Internal: run one rank of the diagnostic job. The doctor command launches it."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs, "doctor-rank", DESCRIPTION, "mpiexec -n 2 dsgd-bench doctor-rank 2 auto"
    )
    verb.add_argument("ranks", type=flags.ranks, help="expected number of ranks")
    verb.add_argument("mode", help="progress setting of the machine file")
    verb.set_defaults(verb=doctor_rank)


def doctor_rank(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of the diagnostic job."""
    from dsgd_bench.study import doctor

    return doctor.run_rank(arguments.ranks, arguments.mode)
