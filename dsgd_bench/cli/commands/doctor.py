"""The ``doctor`` command: diagnostics for MPI, the launcher, CPU cores and HDF5."""

import argparse

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import FAILED, Verbs, add_command, add_machine
from dsgd_bench.spec.machine import Machine

DESCRIPTION = """\
Diagnose the installation: the MPI library, launcher, cores and HDF5. A short
MPI job also tests asynchronous RMA progress."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "doctor",
        DESCRIPTION,
        "dsgd-bench doctor",
        "dsgd-bench doctor -n 4 --machine laptop",
    )
    verb.add_argument(
        "-n",
        "--ranks",
        type=flags.ranks,
        default=2,
        help="number of ranks in the test job (default: 2)",
    )
    add_machine(verb)
    verb.set_defaults(verb=doctor)


def doctor(arguments: argparse.Namespace) -> int:
    """Run the diagnostics on this machine; return 1 if any of them fails."""
    from dsgd_bench import config
    from dsgd_bench.cli.commands.doctor_table import print_findings
    from dsgd_bench.study import doctor

    named = arguments.machine
    machine = config.read_machine(named) if named else Machine()
    findings = doctor.diagnose(machine, arguments.ranks)
    print_findings(findings)
    return FAILED if any(f.verdict == doctor.BAD for f in findings) else 0
