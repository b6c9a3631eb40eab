"""The ``replay`` command: time attribution and what-if analysis of a finished run."""

import argparse
from pathlib import Path

from dsgd_bench.cli.arguments import Subparsers, add_command, check_output_file
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec import argument_types

DESCRIPTION = """\
Replay a recorded run in the simulator. Attribute its time to stragglers and
the network, and estimate what-if scenarios."""


def _parse_worker_ranks(text: str) -> tuple[int, ...]:
    """Parse a comma-separated list of ranks, such as "0,3"."""
    return tuple(argument_types.parse_rank(item) for item in text.split(","))


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "replay",
        DESCRIPTION,
        f"dsgd-bench replay results/smoke/ID/{TRACE} --without-slow 0",
    )
    command.add_argument("trace", type=Path, help=f"the {TRACE} file of a run")
    command.add_argument(
        "--without-slow",
        type=_parse_worker_ranks,
        default=(),
        metavar="RANK,...",
        help="estimate the time if these ranks were as fast as the others "
        "(default: none)",
    )
    command.add_argument(
        "--faster-network",
        type=float,
        metavar="K",
        help="estimate the time if the network were K times faster (default: no "
        "such estimate)",
    )
    command.add_argument(
        "--profile",
        metavar="P",
        help="network for the replay: a preset name or a machine profile "
        "(default: a network fitted to the trace)",
    )
    command.add_argument(
        "--json",
        type=Path,
        metavar="FILE",
        help="also write the results to FILE as JSON (default: no file)",
    )
    command.add_argument(
        "--figure",
        type=Path,
        metavar="FILE",
        help="also write a figure to FILE: .png, .svg, .pdf or .pgf (default: no "
        "figure)",
    )
    command.add_argument(
        "--run-plugins",
        action="store_true",
        help="execute the plug-in algorithm or graph that is stored in the trace; use "
        "it only if you trust the trace's author",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Replay a run in virtual time with one change at a time; print the results."""
    environment.limit_threads()
    check_output_file("--json", arguments.json, create_parent=True)
    check_output_file("--figure", arguments.figure, create_parent=True)
    from dsgd_bench.config import networks
    from dsgd_bench.report.figures import output_file
    from dsgd_bench.tools.replay import figure, tables, whatif
    from dsgd_bench.trace.reader import open_trace

    if arguments.figure is not None:
        output_file.check_extension(arguments.figure)
    network = None
    if arguments.profile is not None:
        ranks = open_trace(arguments.trace).trial.mpi_ranks
        network = networks.resolve_network(arguments.profile, ranks)
    results = whatif.analyze_run(
        arguments.trace,
        network=network,
        without_slow=arguments.without_slow,
        network_speedup=arguments.faster_network,
        run_plugins=arguments.run_plugins,
    )
    printing.print_lines(tables.format_results(results))
    if arguments.json is not None:
        tables.write_json(arguments.json, results)
    if arguments.figure is not None:
        figure.write(arguments.figure, results)
    return 0
