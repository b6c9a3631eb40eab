"""The ``report`` command: tables, figures and an HTML page from results."""

import argparse
from pathlib import Path

from dsgd_bench.cli.output_options import Output, add_output_options
from dsgd_bench.cli.verb_parts import (
    FAILED,
    Verbs,
    add_command,
    add_mllog,
    print_for_machines,
)
from dsgd_bench.io import printing

FOR_PAPERS = ("pdf", "pgf", "svg")
"""Vector formats for figures."""

DESCRIPTION = """\
Print the report for existing results, and write its tables, figures and HTML
page. No trial is run."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "report",
        DESCRIPTION,
        "dsgd-bench report results/smoke",
        "dsgd-bench report results/smoke --figure-format pdf",
    )
    verb.add_argument(
        "results", type=Path, nargs="+", help="results folders, such as results/smoke"
    )
    verb.add_argument(
        "--out", type=Path, help="output folder (default: the first results folder)"
    )
    verb.add_argument(
        "--figure-format",
        action="append",
        default=[],
        choices=FOR_PAPERS,
        help="also write every figure in this format, for publication; repeatable "
        "(default: no additional format)",
    )
    verb.add_argument(
        "--all-figures",
        action="store_true",
        help="also plot when each worker was blocked; adds about one second per "
        "condition",
    )
    add_output_options(verb)
    add_mllog(verb)
    verb.set_defaults(verb=report)


def report(arguments: argparse.Namespace) -> int:
    """Print the tables of results folders, and write their report."""
    from dsgd_bench.report import read_report

    found = read_report(*arguments.results)
    standing = found.status()
    output = Output.choose(arguments)
    print_for_machines(standing, mllog=arguments.mllog, fom=output.fom)
    out = arguments.out or arguments.results[0]
    written = found.write(
        out, arguments.figure_format, every_figure=arguments.all_figures
    )
    printing.print_lines(output.lines(written))
    if output.fom:
        printing.print_lines([standing.sentinel()])
    return 0 if written.complete else FAILED
