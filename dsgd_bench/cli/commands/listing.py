"""The ``list`` command: algorithms and the other components of a study."""

import argparse

from dsgd_bench.cli.verb_parts import Subparsers, add_command

DESCRIPTION = """\
List the algorithms by family, with their settings and papers, followed by the
optimizers, compression codecs, problems, graphs, slowdowns, network presets,
shipped studies and installed plug-ins."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(subparsers, "list", DESCRIPTION, "dsgd-bench list")
    command.set_defaults(verb=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Print the available components and their settings."""
    from dsgd_bench.cli.commands.listing_table import print_components

    del arguments
    print_components()
    return 0
