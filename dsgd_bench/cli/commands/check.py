"""The ``check`` command: contract tests for algorithms."""

import argparse
import shlex

from dsgd_bench.bench import flags
from dsgd_bench.cli.verb_parts import FAILED, Verbs, add_command, add_machine
from dsgd_bench.io import printing

DESCRIPTION = """\
Run the contract tests on built-in or plug-in algorithms, first in the
simulator and then on MPI. The contracts test the properties that an algorithm
declares, such as preserving the mean model."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "check",
        DESCRIPTION,
        "dsgd-bench check mine.py:my_sgd",
        "dsgd-bench check mine.py:my_sgd --contract mean-preserving --no-mpi",
    )
    verb.add_argument(
        "names",
        nargs="+",
        metavar="ALGORITHM",
        help="name of a built-in algorithm, or a plug-in as FILE.py:NAME",
    )
    verb.add_argument(
        "--contract",
        action="append",
        metavar="NAME",
        help="test only this contract; repeatable (default: all that apply)",
    )
    verb.add_argument(
        "--ranks",
        type=flags.ranks,
        metavar="N",
        help="number of ranks (default: 1 to 8 in the simulator, 4 on MPI)",
    )
    verb.add_argument(
        "--seed",
        type=flags.seed,
        help="test only the simulated schedule with this seed, and skip MPI "
        "(default: several seeds)",
    )
    verb.add_argument(
        "--no-mpi",
        action="store_true",
        help="test in the simulator only, which takes seconds",
    )
    add_machine(verb)
    verb.set_defaults(verb=check)


def check(arguments: argparse.Namespace) -> int:
    """Check the contracts of the named algorithms; return 1 if any is violated."""
    from dsgd_bench import config
    from dsgd_bench.cli.commands.check_display import CheckDisplay
    from dsgd_bench.spec.machine import Machine
    from dsgd_bench.testing import check as checking
    from dsgd_bench.testing.case import resolve_algorithm

    named = arguments.machine
    machine = config.read_machine(named) if named else Machine()
    asked = checking.CheckOptions(
        contracts=checking.select_contracts(arguments.contract),
        ranks=arguments.ranks,
        seed=arguments.seed,
        machine=None if arguments.no_mpi or arguments.seed is not None else machine,
    )
    kinds = [
        resolve_algorithm(name) for name in arguments.names
    ]  # reject unknown names early
    held = True
    for name, kind in zip(arguments.names, kinds, strict=True):
        if len(kinds) > 1:
            printing.print_line(f"{name}:")
        display = CheckDisplay(f"dsgd-bench check {shlex.quote(name)}")
        for finding in checking.check_algorithm(kind, asked):
            display.show(finding)
        display.conclude()
        held = held and not display.broken
    return 0 if held else FAILED
