"""The ``timeline`` command: export of a run for Perfetto or Chrome's trace viewer."""

import argparse
from pathlib import Path

from dsgd_bench.cli.arguments import Subparsers, add_command, check_output_file
from dsgd_bench.io import files, printing
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec import argument_types

DEFAULT_STEPS = 1000
"""Default number of steps per rank. Viewers become slow at about a million slices."""

DESCRIPTION = """\
Export the steps of a run as a JSON timeline that Perfetto or Chrome's trace
viewer can open."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "timeline",
        DESCRIPTION,
        f"dsgd-bench timeline results/smoke/ID/{TRACE} --steps 50",
    )
    command.add_argument("trace", type=Path, help=f"the {TRACE} file of a run")
    command.add_argument(
        "--steps",
        type=argument_types.parse_count,
        default=DEFAULT_STEPS,
        metavar="N",
        help=f"export the first N steps of each rank (default: {DEFAULT_STEPS})",
    )
    command.add_argument(
        "--out",
        type=Path,
        default=Path("timeline.json"),
        metavar="FILE",
        help="output file (default: timeline.json)",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Write the steps of a run as trace events: slices, flow arrows and counters."""
    check_output_file("--out", arguments.out, create_parent=True)
    from dsgd_bench.tools.timeline import timeline_json
    from dsgd_bench.trace.user_loop import open_any_trace

    trace = open_any_trace(arguments.trace)
    files.write_text(arguments.out, timeline_json(trace, arguments.steps))
    steps = trace["start"].shape[1]
    if steps > arguments.steps:
        shown = f"the first {arguments.steps} of {steps} steps per rank"
        printing.print_line(f"{shown}; --steps {steps} writes all")
    printing.print_line(
        f"timeline: {arguments.out}; open it at https://ui.perfetto.dev or in "
        "chrome://tracing"
    )
    return 0
