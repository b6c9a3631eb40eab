"""The internal ``worker`` command: one rank of a trial launched by ``run``."""

import argparse
import gc
from pathlib import Path

from dsgd_bench.cli.verb_parts import Verbs


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = verbs.add_parser("worker", help="be one rank of a trial (used by run)")
    verb.add_argument("job", type=Path)
    verb.set_defaults(verb=worker)


def worker(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of a trial."""
    gc.disable()  # until the imports are done; see `rank_process.main`
    from dsgd_bench.study import rank_process

    return rank_process.main(arguments.job)
