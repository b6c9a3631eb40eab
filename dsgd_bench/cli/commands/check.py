"""The ``check`` command: contract tests for algorithms."""

import argparse
import shlex

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import (
    FAILED,
    Subparsers,
    add_command,
    add_machine_option,
)
from dsgd_bench.io import printing

DESCRIPTION = """\
Run the contract tests on built-in or plug-in algorithms, first in the
simulator and then on MPI. The contracts test the properties that an algorithm
declares, such as preserving the mean model."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "check",
        DESCRIPTION,
        "dsgd-bench check mine.py:my_sgd",
        "dsgd-bench check mine.py:my_sgd --contract mean-preserving --no-mpi",
    )
    command.add_argument(
        "names",
        nargs="+",
        metavar="ALGORITHM",
        help="name of a built-in algorithm, or a plug-in as FILE.py:NAME",
    )
    command.add_argument(
        "--contract",
        action="append",
        metavar="NAME",
        help="test only this contract; repeatable (default: all that apply)",
    )
    command.add_argument(
        "--ranks",
        type=flags.parse_rank_count,
        metavar="N",
        help="number of ranks (default: 1 to 8 in the simulator, 4 on MPI)",
    )
    command.add_argument(
        "--seed",
        type=flags.parse_seed,
        help="test only the simulated schedule with this seed, and skip MPI "
        "(default: several seeds)",
    )
    command.add_argument(
        "--no-mpi",
        action="store_true",
        help="test in the simulator only, which takes seconds",
    )
    add_machine_option(command)
    command.set_defaults(verb=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Check the contracts of the named algorithms; return 1 if any is violated."""
    from dsgd_bench import config
    from dsgd_bench.cli.commands.check_display import CheckDisplay
    from dsgd_bench.spec.machine import Machine
    from dsgd_bench.testing import check as checking
    from dsgd_bench.testing.case import resolve_algorithm

    machine_file = arguments.machine
    machine = config.read_machine(machine_file) if machine_file else Machine()
    request = checking.CheckOptions(
        contracts=checking.select_contracts(arguments.contract),
        ranks=arguments.ranks,
        seed=arguments.seed,
        machine=None if arguments.no_mpi or arguments.seed is not None else machine,
    )
    algorithms = [
        resolve_algorithm(name) for name in arguments.names
    ]  # reject unknown names early
    passed = True
    for name, algorithm in zip(arguments.names, algorithms, strict=True):
        if len(algorithms) > 1:
            printing.print_line(f"{name}:")
        display = CheckDisplay(f"dsgd-bench check {shlex.quote(name)}")
        for finding in checking.check_algorithm(algorithm, request):
            display.show(finding)
        display.print_summary()
        passed = passed and not display.broken
    return 0 if passed else FAILED
