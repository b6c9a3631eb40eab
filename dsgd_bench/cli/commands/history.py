"""The ``history`` command: performance of archived configurations over time."""

import argparse
from pathlib import Path

from dsgd_bench.cli.verb_parts import Verbs, add_command, check_target
from dsgd_bench.io import printing

DESCRIPTION = """\
Show the archived timings of each configuration, commit by commit."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "history",
        DESCRIPTION,
        "dsgd-bench history adpsgd ranks=4 --figure adpsgd.png",
    )
    verb.add_argument(
        "point",
        nargs="*",
        help="select configurations by parts of their figure-of-merit (FOM) name, "
        "such as adpsgd ranks=4 (default: all)",
    )
    verb.add_argument(
        "--of",
        metavar="FILE",
        default="archive.db",
        help="archive to read, or a selection of its runs, such as "
        "archive.db@node1 (default: archive.db)",
    )
    verb.add_argument(
        "--figure",
        type=Path,
        metavar="FILE",
        help="also write a figure to FILE: .png, .svg, .pdf or .pgf (default: no "
        "figure)",
    )
    verb.set_defaults(verb=history)


def history(arguments: argparse.Namespace) -> int:
    """Print one table per configuration, with a row for each time it was measured."""
    check_target("--figure", arguments.figure, folder=True)
    from dsgd_bench.history import archive, trend_chart, trends
    from dsgd_bench.report.figures import output_file
    from dsgd_bench.report.tables import renderers

    if arguments.figure is not None:
        output_file.check_extension(arguments.figure)
    found = trends.select_histories(
        archive.read_archive(*archive.split_selectors(arguments.of)),
        arguments.config_index,
    )
    for each in found:
        table = renderers.render_text(
            trends.history_table(each), renderers.terminal_width()
        )
        printing.print_lines([f"{each.name}:", *table.split("\n"), ""])
    printing.print_lines(trends.legacy_warnings(found))
    if arguments.figure is not None:
        output_file.write(arguments.figure, lambda: trend_chart.draw_history(found))
    return 0
