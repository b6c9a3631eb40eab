"""The ``efficiency`` command: the samples that each algorithm of a study needs."""

import argparse
import importlib.util
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.cli import exit_codes
from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.cli.request_options import add_request_options, read_request
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import printing

if TYPE_CHECKING:
    from dsgd_bench.tools.sample_factors.results import Efficiency

DESCRIPTION = """\
Measure each algorithm's sample factor: the samples that it needs for a
validation loss, divided by those that tuned AllReduce-SGD needs. Every
algorithm is tuned with equal effort. The same command resumes an interrupted
measurement.

The exit status is 4 if an algorithm diverged, 1 if one failed, and 2 if the
baseline does not improve with a larger budget."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "efficiency",
        DESCRIPTION,
        "dsgd-bench efficiency mine.toml --dry-run",
        "dsgd-bench efficiency mine.toml --out mine.csv",
    )
    command.add_argument(
        "--out",
        type=Path,
        metavar="FILE",
        help="CSV file to write (default: NAME-efficiency.csv in the results folder)",
    )
    command.add_argument(
        "--figure",
        type=Path,
        metavar="FILE",
        help="figure to write, as PNG, SVG, PDF or PGF (default: a PNG file named "
        "like the CSV file)",
    )
    command.add_argument(
        "--dry-run",
        action="store_true",
        help="check the study and estimate the cost, but run nothing",
    )
    add_request_options(command, "efficiency")
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Measure the sample factors of a study, print them, and name the files."""
    environment.limit_threads()
    from dsgd_bench.study.resolution import resolve
    from dsgd_bench.tools.api.sample_factors import (
        check_figure,
        default_file,
        measure_to_file,
    )
    from dsgd_bench.tools.api.tuning import describe_searches
    from dsgd_bench.tools.sample_factors.study_factors import EfficiencyStudy

    resolution = resolve(read_request(arguments, "tune"))
    study, setup = resolution.study, describe_searches(resolution)
    if arguments.dry_run:
        printing.print_line(EfficiencyStudy(study, setup).describe_cost())
        return 0
    path = arguments.out or default_file(study, arguments.results)
    if arguments.figure is not None:
        check_figure(arguments.figure)
    result = measure_to_file(study, setup, path)
    printing.print_lines(str(result).splitlines())
    printing.print_line(f"efficiency file: {path}")
    printing.print_line(_write_figure(result, arguments.figure, path))
    statuses = {row.status for row in result.rows}
    if "failed" in statuses:
        return exit_codes.FAILED
    return exit_codes.TARGET_MISSED if "diverged" in statuses else 0


def _write_figure(result: "Efficiency", requested: Path | None, table: Path) -> str:
    """Write the figure and return a line on it; only a `requested` one must succeed."""
    from dsgd_bench.tools.api.sample_factors import write_figure

    if requested is None and not importlib.util.find_spec("matplotlib"):
        return "figure: none, as matplotlib is not installed"
    path = requested or table.parent / f"{table.name.removesuffix('.csv')}.png"
    try:
        write_figure(result, path)
    except ConfigError as error:
        if requested:
            raise
        return str(error).removeprefix("--")
    return f"figure: {path}"
