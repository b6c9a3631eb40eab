"""The ``timeline`` command: export of a run for Perfetto or Chrome's trace viewer."""

import argparse
from pathlib import Path

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import Verbs, add_command, check_target
from dsgd_bench.io import files, printing
from dsgd_bench.io.trial_folder import TRACE

STEPS = 1000
"""Default number of steps per rank. Viewers become slow at about a million slices."""

DESCRIPTION = """\
Export the steps of a run as a JSON timeline that Perfetto or Chrome's trace
viewer can open."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "timeline",
        DESCRIPTION,
        f"dsgd-bench timeline results/smoke/ID/{TRACE} --steps 50",
    )
    verb.add_argument("trace", type=Path, help=f"the {TRACE} file of a run")
    verb.add_argument(
        "--steps",
        type=flags.count,
        default=STEPS,
        metavar="N",
        help=f"export the first N steps of each rank (default: {STEPS})",
    )
    verb.add_argument(
        "--out",
        type=Path,
        default=Path("timeline.json"),
        metavar="FILE",
        help="output file (default: timeline.json)",
    )
    verb.set_defaults(verb=timeline)


def timeline(arguments: argparse.Namespace) -> int:
    """Write the steps of a run as trace events: slices, flow arrows and counters."""
    check_target("--out", arguments.out, folder=True)
    from dsgd_bench.report.export.timeline import timeline_json
    from dsgd_bench.trace.reader import open_trace

    trace = open_trace(arguments.trace)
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
