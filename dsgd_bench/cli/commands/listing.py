"""The ``list`` command: algorithms and the other components of a study."""

import argparse

from dsgd_bench.cli.verb_parts import Verbs, add_command

DESCRIPTION = """\
List the algorithms by family, with their settings and papers, followed by the
optimizers, compression codecs, problems, graphs, slowdowns, network presets,
shipped studies and installed plug-ins."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(verbs, "list", DESCRIPTION, "dsgd-bench list")
    verb.set_defaults(verb=show)


def show(arguments: argparse.Namespace) -> int:
    """Print the available components and their settings."""
    from dsgd_bench.cli.commands.listing_table import print_lists

    del arguments
    print_lists()
    return 0
