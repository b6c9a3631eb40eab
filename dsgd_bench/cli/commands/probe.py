"""The ``probe`` command: measurement of a machine profile for ``simulate``."""

import argparse
import os
import shlex
import sys
from pathlib import Path

from dsgd_bench.cli.arguments import Subparsers, add_command, check_output_file
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.spec import argument_types
from dsgd_bench.tools.bench import options

DESCRIPTION = """\
Measure the communication and computation costs of this machine, and write a
machine profile for the --profile option of simulate, tune, recommend and replay.
Launch this command with mpiexec or srun. With --from, it measures nothing, and
fits the profile to the output of nccl-tests or the OSU benchmarks."""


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
    for flag, name, text in (
        (
            "--from",
            "logs",
            "fit the profile to the text output of all_reduce_perf, osu_latency, "
            "osu_bw or osu_allreduce",
        ),
        ("--intra-node", "intra_node", "output of osu_latency or osu_bw on one node"),
    ):
        command.add_argument(
            flag, dest=name, type=Path, nargs="+", action="extend", default=[],
            metavar="FILE", help=f"{text} (default: none)",
        )  # fmt: skip
    for name in ("ranks", "nodes"):
        command.add_argument(
            f"--{name}",
            type=argument_types.parse_rank_count,
            metavar="N",
            help=f"with --from, number of {name} of runs that do not list their ranks "
            "(default: as listed)",
        )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Run one rank of the probe; rank 0 writes the profile and prints the tables."""
    environment.limit_threads()
    if arguments.logs or arguments.intra_node:
        return _import_profile(arguments)
    if arguments.ranks or arguments.nodes:
        raise ConfigError(
            "--ranks and --nodes describe the files given with --from: to measure, "
            "start the ranks with mpiexec or srun"
        )
    from dsgd_bench.study.progress import show_stage_progress
    from dsgd_bench.study.ranks import rank_process
    from dsgd_bench.tools.probe.runner import Probe
    from dsgd_bench.tools.probe.sampling import ProbeOptions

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


def _import_profile(arguments: argparse.Namespace) -> int:
    """Fit a profile to benchmark logs, print the fits and write it."""
    from dsgd_bench.tools.probe.import_tables import format_import
    from dsgd_bench.tools.probe.imported_profile import ProfileImport

    ranks, nodes, output = arguments.ranks, arguments.nodes, arguments.output
    if (ranks or nodes) and not (ranks and nodes and ranks > 1 and ranks % nodes == 0):
        raise ConfigError(
            "--ranks and --nodes are needed together, and --ranks must be at least 2 "
            "and a multiple of --nodes: give the totals of the benchmark's run"
        )
    check_output_file("--output", output)
    logs = [*arguments.logs, *arguments.intra_node]
    if os.path.realpath(output) in map(os.path.realpath, logs):
        raise ConfigError(f"--output {output} is also an input: choose another file")
    source = ProfileImport()
    layout = (ranks, nodes) if ranks else None
    profile = source.build(arguments.logs, arguments.intra_node, layout)
    printing.print_lines(format_import(source, profile))
    profile.write(output)
    printing.print_lines(["", f"wrote {output}"])
    return 0
