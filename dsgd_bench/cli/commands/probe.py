"""The ``probe`` command: measurement of a machine profile for ``simulate``."""

import argparse
import shlex
import sys
from pathlib import Path

from dsgd_bench.bench import options
from dsgd_bench.cli.arguments import Subparsers, add_command, check_output_file
from dsgd_bench.host import environment
from dsgd_bench.io import printing

DESCRIPTION = """\
Measure the communication and computation costs of this machine, and write a
machine profile for the --profile option of simulate, recommend and replay.
Launch this command with mpiexec or srun."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "probe",
        DESCRIPTION,
        "mpiexec -n 4 dsgd-bench probe -m 8:4M -o cluster.json",
    )
    options.add_sampling_options(command, iterations=100, warm_up=10)
    options.add_size_option(command, options.parse_size_range("8:64M"), "vector size")
    command.add_argument(
        "-o",
        "--output",
        type=Path,
        default=Path("profile.json"),
        help="output file for the machine profile (default: profile.json)",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Run one rank of the probe; rank 0 writes the profile and prints the tables."""
    environment.limit_threads()
    from dsgd_bench.probe.runner import Probe
    from dsgd_bench.probe.sampling import ProbeOptions
    from dsgd_bench.study import rank_process
    from dsgd_bench.study.progress import show_stage_progress

    rank_process.prepare_process()
    fabric = rank_process.connect_with_watchdog()
    try:
        if fabric.rank == 0:  # the output folder may exist only on this host
            check_output_file("--output", arguments.output)
        names = ("sizes", "iterations", "warm_up", "percentiles", "full", "output")
        options = ProbeOptions(**{name: getattr(arguments, name) for name in names})
        runner = Probe(fabric, options)
        with show_stage_progress(runner.stages, silent=fabric.rank > 0) as stage:
            profile, series = runner.run(stage)
        lines = runner.report(profile, series)
        if fabric.rank == 0:
            command = shlex.join(["dsgd-bench", *sys.argv[1:]])
            printing.print_lines([*lines, "", command])
            profile.write(options.output)
            printing.print_lines([f"wrote {options.output}"])
    except Exception as error:
        if fabric.size == 1:
            raise
        rank_process.abort_job(fabric, error)  # otherwise the other ranks would hang
    rank_process.finalize(fabric)
    return 0
