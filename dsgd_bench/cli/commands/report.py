"""The ``report`` command: tables, figures and an HTML page from results."""

import argparse
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.cli.arguments import (
    Subparsers,
    add_command,
)
from dsgd_bench.cli.exit_codes import FAILED
from dsgd_bench.cli.output_options import OutputMode, add_output_options
from dsgd_bench.cli.study_options import add_report_options
from dsgd_bench.cli.study_outcome import print_machine_readable
from dsgd_bench.io import printing

if TYPE_CHECKING:
    from dsgd_bench.report.report import Report

VECTOR_FORMATS = ("pdf", "pgf", "svg")

DESCRIPTION = """\
Print the report for existing results, and write its tables, figures and HTML
page. No trial is run."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "report",
        DESCRIPTION,
        "dsgd-bench report results/smoke",
        "dsgd-bench report results/smoke --figure-format pdf",
    )
    command.add_argument(
        "results", type=Path, nargs="+", help="results folders, such as results/smoke"
    )
    command.add_argument(
        "--out", type=Path, help="output folder (default: the first results folder)"
    )
    command.add_argument(
        "--figure-format",
        action="append",
        default=[],
        choices=VECTOR_FORMATS,
        help="also write every figure in this format, for publication; repeatable "
        "(default: no additional format)",
    )
    command.add_argument(
        "--all-figures",
        action="store_true",
        help="also plot every run's loss, and when each worker was blocked",
    )
    command.add_argument(
        "--estimate",
        action="store_true",
        help="first simulate and store the seeds that a sweep's speedups lack, at "
        "all of its sizes",
    )
    command.add_argument(
        "--include-names",
        action="store_true",
        help="write the text arguments of your code into the files, instead of numbers",
    )
    add_output_options(command)
    add_report_options(command)
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Print the tables of results folders, and write their report."""
    from dsgd_bench.analysis import run_cache
    from dsgd_bench.config import report_settings
    from dsgd_bench.host.processes import interrupt_on_signals
    from dsgd_bench.report import read_report

    settings = report_settings.read_changes(arguments.set)
    read = partial(read_report, settings=settings, keeps_texts=arguments.include_names)
    with run_cache.enabled() if arguments.estimate else nullcontext():
        study_report = read(*arguments.results)
        if arguments.estimate:
            from dsgd_bench.api.simulated_seeds import simulate_missing

            for study in study_report.studies:
                simulate_missing(study.selected, is_requested=True)
            study_report = read(*arguments.results)
        elif _simulate_for_gpu_jobs(study_report):
            study_report = read(*arguments.results)
    study_status = study_report.status()
    output = OutputMode.choose(arguments)
    print_machine_readable(study_status, mllog=arguments.mllog, fom=output.fom)
    out = arguments.out or arguments.results[0]
    with interrupt_on_signals():  # so that a half-written file is removed
        written = output.publish(
            study_report,
            out,
            arguments.figure_format,
            every_figure=arguments.all_figures,
        )
    figures = [x for x in written.files if x.suffix[1:] in arguments.figure_format]
    patterns = sorted({path.with_stem("*") for path in figures})
    printing.print_lines([f"figures: {pattern}" for pattern in patterns])
    if output.fom:
        printing.print_lines([study_status.sentinel(is_written=written.complete)])
    return 0 if written.complete else FAILED


def _simulate_for_gpu_jobs(study_report: "Report") -> bool:
    """Simulate the seeds that jobs on GPUs have left; return whether there were any."""
    has_simulated = False
    for answer in (study.selected for study in study_report.studies):
        if any(x.trial.factors.get("compute.device") == "cuda" for x in answer.rows):
            from dsgd_bench.api.simulated_seeds import simulate_deferred

            has_simulated |= simulate_deferred(answer)
    return has_simulated
