"""The ``efficiency`` command: the samples that each algorithm of a study needs."""

import argparse
import importlib.util
from pathlib import Path

from dsgd_bench.cli import exit_codes, tune_option
from dsgd_bench.cli.arguments import (
    Subparsers,
    add_command,
    add_results_option,
    add_study_arguments,
)
from dsgd_bench.cli.study_input import declared_node_sizes
from dsgd_bench.host import environment
from dsgd_bench.io import printing

DESCRIPTION = """\
Measure each algorithm's sample factor: the samples that it needs for a
validation loss, divided by those that tuned AllReduce-SGD needs. Every
algorithm is tuned with equal effort. The same command resumes an interrupted
measurement."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "efficiency",
        DESCRIPTION,
        "dsgd-bench efficiency mine.toml --dry-run",
        "dsgd-bench efficiency mine.toml --out mine.csv",
    )
    add_study_arguments(command)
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
    tune_option.add_search_options(command)
    add_results_option(command)
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Measure the sample factors of a study, print them, and name the files."""
    environment.limit_threads()
    from dsgd_bench.api.sample_factors import default_file, measure_to_file
    from dsgd_bench.sample_factors.study_factors import EfficiencyStudy
    from dsgd_bench.study import loader

    sizes = declared_node_sizes(arguments)
    study = loader.read_study(arguments.study, arguments.set, node_sizes=sizes)
    setup = tune_option.search_setup(study, arguments, arguments.profile, arguments.j)
    if arguments.dry_run:
        printing.print_line(EfficiencyStudy(study, setup).describe_cost())
        return 0
    path = arguments.out or default_file(study, arguments.results)
    figure = arguments.figure
    if figure is None and importlib.util.find_spec("matplotlib"):
        figure = path.parent / f"{path.name.removesuffix('.csv')}.png"
    result = measure_to_file(study, setup, path, figure)
    printing.print_lines(str(result).splitlines())
    printing.print_line(f"efficiency file: {path}")
    printing.print_line(f"figure: {figure or 'none, as matplotlib is not installed'}")
    statuses = {row.status for row in result.rows}
    if "failed" in statuses:
        return exit_codes.FAILED
    return exit_codes.TARGET_MISSED if "diverged" in statuses else 0
