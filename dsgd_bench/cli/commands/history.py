"""The ``history`` command: performance of archived configurations over time."""

import argparse
from pathlib import Path

from dsgd_bench.cli.arguments import Subparsers, add_command, check_output_file
from dsgd_bench.io import printing

DESCRIPTION = """\
Show the archived timings of each configuration, commit by commit."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "history",
        DESCRIPTION,
        "dsgd-bench history adpsgd ranks=4 --figure adpsgd.png",
    )
    command.add_argument(
        "point",
        nargs="*",
        help="select configurations by parts of their figure-of-merit (FOM) name, "
        "such as adpsgd ranks=4 (default: all)",
    )
    command.add_argument(
        "--of",
        metavar="FILE",
        default="archive.db",
        help="archive to read, or a selection of its runs, such as "
        "archive.db@node1 (default: archive.db)",
    )
    command.add_argument(
        "--figure",
        type=Path,
        metavar="FILE",
        help="also write a figure to FILE: .png, .svg, .pdf or .pgf (default: no "
        "figure)",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Print one table per configuration, with a row for each time it was measured."""
    check_output_file("--figure", arguments.figure, create_parent=True)
    from dsgd_bench.report.figures import output_file
    from dsgd_bench.report.tables import renderers
    from dsgd_bench.tools.history import archive, trend_chart, trends

    if arguments.figure is not None:
        output_file.check_extension(arguments.figure)
    histories = trends.select_histories(
        archive.read_archive(*archive.split_selectors(arguments.of)), arguments.point
    )
    for trend in histories:
        table = renderers.render_text(
            trends.history_table(trend), renderers.terminal_width()
        )
        printing.print_lines([f"{trend.name}:", *table.split("\n"), ""])
    printing.print_lines(trends.list_warnings(histories))
    if arguments.figure is not None:
        output_file.write(arguments.figure, lambda: trend_chart.draw_history(histories))
    return 0
