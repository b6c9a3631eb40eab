"""The ``data`` command: download and listing of public data sets."""

import argparse
from pathlib import Path

from dsgd_bench.cli.verb_parts import Subparsers, add_command
from dsgd_bench.io import printing

DESCRIPTION = """\
Download public data sets, or list them and verify the local copies."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "data",
        DESCRIPTION,
        "dsgd-bench data list",
        "dsgd-bench data fetch mnist",
    )
    actions = command.add_subparsers(
        required=True, metavar="ACTION", help="action to perform"
    )
    fetch = add_command(
        actions,
        "fetch",
        "Download the missing files of a public data set.",
        "dsgd-bench data fetch mnist",
        help="download a data set",
    )
    fetch.add_argument("name", help="data set, such as mnist; see dsgd-bench data list")
    fetch.set_defaults(verb=execute_fetch)
    listing = add_command(
        actions,
        "list",
        "List the public data sets and verify the downloaded files.",
        "dsgd-bench data list --folder data",
        help="list and verify the data sets",
    )
    listing.set_defaults(verb=execute_list)
    for action in (fetch, listing):
        action.add_argument(
            "--folder",
            type=Path,
            default=Path("data"),
            help="folder of the data sets; a study names it in problem.folder "
            "(default: data)",
        )


def execute_fetch(arguments: argparse.Namespace) -> int:
    """Download a data set. Ranks never download data themselves."""
    from dsgd_bench.cli.commands.data_display import show_download_progress
    from dsgd_bench.problems import catalog, fetch

    data_set = catalog.find(arguments.name)
    with show_download_progress() as create_progress:
        fetch.fetch(data_set, arguments.folder, create_progress)
    printing.print_line(
        f"{data_set.name} is complete in {data_set.locate(arguments.folder)}"
    )
    return 0


def execute_list(arguments: argparse.Namespace) -> int:
    """List the downloadable data sets and whether each is present and intact."""
    from dsgd_bench.cli.commands.data_display import print_data_sets

    print_data_sets(arguments.folder)
    return 0
