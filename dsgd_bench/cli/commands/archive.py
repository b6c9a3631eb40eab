"""The ``archive`` command: long-term storage of results in an SQLite database."""

import argparse
from pathlib import Path

from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import pluralize

DESCRIPTION = """\
Store the timings of finished trials in an SQLite database, which compare and
history can read."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "archive",
        DESCRIPTION,
        "dsgd-bench archive results/smoke --to archive.db",
    )
    command.add_argument(
        "results", type=Path, nargs="+", help="results folders, such as results/smoke"
    )
    command.add_argument(
        "--to",
        type=Path,
        metavar="FILE",
        default=Path("archive.db"),
        help="SQLite database, created if it does not exist (default: archive.db)",
    )
    command.add_argument(
        "--include-names",
        action="store_true",
        help="store the text arguments of your code, paths, and the names of hosts, "
        "users, accounts, partitions and modules",
    )
    command.add_argument(
        "--include-source",
        action="store_true",
        help="store the source code of your plug-ins and their modules, unfiltered",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Add the runs in results folders to an archive and print how many are new."""
    from dsgd_bench.tools.bundles.publishing import PublishingPolicy
    from dsgd_bench.tools.history import archive, run_set

    policy = PublishingPolicy(
        names=arguments.include_names, source=arguments.include_source
    )
    for folder in arguments.results:
        stored = run_set.read_runs(folder)
        added = archive.add_runs(arguments.to, stored, policy)
        new = pluralize(added, "run")
        known = len(stored.runs) - added
        printing.print_line(
            f"{new} of {folder} added to {arguments.to}, {known} already archived"
        )
        printing.print_lines(stored.exclusion_messages())
    return 0
