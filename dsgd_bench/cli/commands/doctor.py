"""The ``doctor`` command: diagnostics for MPI, the launcher, CPU cores and HDF5."""

import argparse

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import (
    FAILED,
    Subparsers,
    add_command,
    add_machine_option,
)
from dsgd_bench.spec.machine import Machine

DESCRIPTION = """\
Diagnose the installation: the MPI library, launcher, cores and HDF5. A short
MPI job also tests asynchronous RMA progress."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "doctor",
        DESCRIPTION,
        "dsgd-bench doctor",
        "dsgd-bench doctor -n 4 --machine laptop",
    )
    command.add_argument(
        "-n",
        "--ranks",
        type=flags.parse_rank_count,
        default=2,
        help="number of ranks in the test job (default: 2)",
    )
    add_machine_option(command)
    command.set_defaults(verb=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Run the diagnostics on this machine; return 1 if any of them fails."""
    from dsgd_bench import config
    from dsgd_bench.cli.commands.doctor_table import print_findings
    from dsgd_bench.study import doctor

    machine_file = arguments.machine
    machine = config.read_machine(machine_file) if machine_file else Machine()
    findings = doctor.diagnose(machine, arguments.ranks)
    print_findings(findings)
    return FAILED if any(f.verdict == doctor.BAD for f in findings) else 0
