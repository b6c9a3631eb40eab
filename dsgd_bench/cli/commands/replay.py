"""The ``replay`` command: time attribution and what-if analysis of a finished run."""

import argparse
from pathlib import Path

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import Verbs, add_command, check_target
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.trial_folder import TRACE

DESCRIPTION = """\
Replay a recorded run in the simulator. Attribute its time to stragglers and
the network, and estimate what-if scenarios."""


def _worker_ranks(text: str) -> tuple[int, ...]:
    """Parse a comma-separated list of ranks, such as "0,3"."""
    return tuple(flags.rank(word) for word in text.split(","))


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "replay",
        DESCRIPTION,
        f"dsgd-bench replay results/smoke/ID/{TRACE} --without-slow 0",
    )
    verb.add_argument("trace", type=Path, help=f"the {TRACE} file of a run")
    _add_scenario(verb)
    verb.add_argument(
        "--json",
        type=Path,
        metavar="FILE",
        help="also write the results to FILE as JSON (default: no file)",
    )
    verb.add_argument(
        "--figure",
        type=Path,
        metavar="FILE",
        help="also write a figure to FILE: .png, .svg, .pdf or .pgf (default: no "
        "figure)",
    )
    _add_run_plugins(verb)
    verb.set_defaults(verb=replay)


def _add_scenario(verb: argparse.ArgumentParser) -> None:
    """Add the options that describe the what-if scenario."""
    verb.add_argument(
        "--without-slow",
        type=_worker_ranks,
        default=(),
        metavar="RANK,...",
        help="estimate the time if these ranks were as fast as the others "
        "(default: none)",
    )
    verb.add_argument(
        "--faster-network",
        type=float,
        metavar="K",
        help="estimate the time if the network were K times faster (default: no "
        "such estimate)",
    )
    verb.add_argument(
        "--profile",
        metavar="P",
        help="network for the replay: a preset name or a machine profile "
        "(default: a network fitted to the trace)",
    )


def _add_run_plugins(verb: argparse.ArgumentParser) -> None:
    verb.add_argument(
        "--run-plugins",
        action="store_true",
        help="execute the plug-in algorithm or graph that is stored in the trace; use "
        "it only if you trust the trace's author",
    )


def replay(arguments: argparse.Namespace) -> int:
    """Replay a run in virtual time with one change at a time; print the results."""
    environment.limit_threads()
    check_target("--json", arguments.json, folder=True)
    check_target("--figure", arguments.figure, folder=True)
    from dsgd_bench.config import networks
    from dsgd_bench.replay import figure, tables, whatif
    from dsgd_bench.report.figures import output_file
    from dsgd_bench.trace.reader import open_trace

    if arguments.figure is not None:
        output_file.check_extension(arguments.figure)
    over = None
    if arguments.profile is not None:
        ranks = open_trace(arguments.trace).trial.ranks
        over = networks.named(arguments.profile, ranks)
    answers = whatif.ask(
        arguments.trace,
        network=over,
        without_slow=arguments.without_slow,
        times=arguments.faster_network,
        run_plugins=arguments.run_plugins,
    )
    printing.print_lines(tables.lines(answers))
    if arguments.json is not None:
        tables.write_json(arguments.json, answers)
    if arguments.figure is not None:
        figure.write(arguments.figure, answers)
    return 0
