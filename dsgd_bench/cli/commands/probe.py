"""The ``probe`` command: measurement of a machine profile for ``simulate``."""

import argparse
import shlex
import sys
from pathlib import Path

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import Verbs, add_command, check_target
from dsgd_bench.host import environment
from dsgd_bench.io import printing

DESCRIPTION = """\
Measure the communication and computation costs of this machine, and write a
machine profile for the --profile option of simulate, recommend and replay.
Launch this command with mpiexec or srun."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "probe",
        DESCRIPTION,
        "mpiexec -n 4 dsgd-bench probe -m 8:4M -o cluster.json",
    )
    flags.add_samples(verb, iterations=100, warm_up=10)
    flags.add_sizes(verb, flags.sizes("8:64M"), "vector size")
    verb.add_argument(
        "-o",
        "--output",
        type=Path,
        default=Path("profile.json"),
        help="output file for the machine profile (default: profile.json)",
    )
    verb.set_defaults(verb=probe)


def probe(arguments: argparse.Namespace) -> int:
    """Run one rank of the probe; rank 0 writes the profile and prints the tables."""
    environment.limit_threads()
    from dsgd_bench.cli.progress import stages_display
    from dsgd_bench.probe import Probe, ProbeOptions
    from dsgd_bench.study import rank_process

    rank_process.prepare_process()
    fabric = rank_process.connect_with_watchdog()
    try:
        if fabric.rank == 0:  # the output folder may exist only on this host
            check_target("--output", arguments.output)
        names = ("sizes", "iterations", "warm_up", "percentiles", "full", "output")
        options = ProbeOptions(**{name: getattr(arguments, name) for name in names})
        measuring = Probe(fabric, options)
        with stages_display(measuring.stages, silent=fabric.rank > 0) as stage:
            profile, series = measuring.run(stage)
        lines = measuring.report(profile, series)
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
