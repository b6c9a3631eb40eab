"""The ``check`` command: contract tests for algorithms."""

from __future__ import annotations

import argparse
import shlex
from typing import TYPE_CHECKING

from dsgd_bench.cli.arguments import Subparsers, add_command, add_machine_option
from dsgd_bench.cli.console import create_console
from dsgd_bench.cli.exit_codes import FAILED
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.spec import argument_types

if TYPE_CHECKING:
    from dsgd_bench.testing.check import ContractResult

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
        type=argument_types.parse_rank_count,
        metavar="N",
        help="number of ranks (default: 1 to 8 in the simulator, 4 on MPI)",
    )
    command.add_argument(
        "--seed",
        type=argument_types.parse_seed,
        help="test only the simulated schedule with this seed, and skip MPI "
        "(default: several seeds)",
    )
    command.add_argument(
        "--no-mpi",
        action="store_true",
        help="test in the simulator only, which takes seconds",
    )
    add_machine_option(command)
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Check the contracts of the named algorithms; return 1 if any is violated."""
    from dsgd_bench import config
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
    # Resolve all names first, so that an unknown one is rejected before any test runs.
    algorithms = [resolve_algorithm(name) for name in arguments.names]
    passed = True
    for name, algorithm in zip(arguments.names, algorithms, strict=True):
        if len(algorithms) > 1:
            printing.print_line(f"{name}:")
        display = CheckDisplay(f"dsgd-bench check {shlex.quote(name)}")
        for result in checking.check_algorithm(algorithm, request):
            display.show(result)
        display.print_summary()
        passed = passed and not display.failures
    return 0 if passed else FAILED


PASSED_LABEL, FAILED_LABEL = ("passed", "green"), ("failed", "bold red")


class CheckDisplay:
    """Printer of the contract results of one algorithm.

    Parameters
    ----------
    command : str
        Command line that checks this algorithm, used to print how to reproduce a
        failure.
    """

    def __init__(self, command: str) -> None:
        from dsgd_bench.testing.contracts import MAX_NAME_LENGTH

        self.failures: list[ContractResult] = []
        self._command = command
        self._name_width = MAX_NAME_LENGTH
        self._console = create_console()
        self._passed_on_mpi = 0
        self._not_applicable: list[str] = []

    def show(self, result: ContractResult) -> None:
        """Print a result, except for an MPI pass that repeats a simulated pass."""
        contract = result.contract
        if result.violation:
            self.failures.append(result)
            passed_in_simulator = result.backend == "mpi" and contract.only != "mpi"
            prefix = "on MPI: " if passed_in_simulator else ""
            self._print_result(FAILED_LABEL, contract.name, prefix + contract.sentence)
        elif not result.backend:
            self._not_applicable.append(contract.name)
        elif result.backend in {"virtual", contract.only}:
            self._print_result(PASSED_LABEL, contract.name, contract.sentence)
        self._passed_on_mpi += result.backend == "mpi" and not result.violation

    def _print_result(self, verdict: tuple[str, str], name: str, text: str) -> None:
        from rich.text import Text

        label, style = verdict
        self._console.print(
            Text(f"{label:7}", style) + Text(f"{name:{self._name_width + 2}}{text}")
        )

    def print_summary(self) -> None:
        """Print each violation's smallest failing case and how to reproduce it."""
        from rich.text import Text

        if self._not_applicable:
            names = ", ".join(self._not_applicable)
            self._console.print(Text(f"not applicable to its traits: {names}", "dim"))
        if self._passed_on_mpi:
            self._console.print(f"{self._passed_on_mpi} passed on MPI")
        for result in self.failures:
            name, failure = result.contract.name, result.violation
            if failure is None:
                continue
            case = failure.case
            ranks = pluralize(case.size, "rank")
            where = f"schedule {case.seed}" if result.backend == "virtual" else "MPI"
            self._console.print()
            self._console.print(f"{name} failed on {ranks}, {where}:")
            self._console.print(Text(f"  {failure.error}", "bold"))
            reproduce = f"{self._command} --contract {name} --ranks {case.size}"
            if result.backend == "virtual":
                reproduce += f" --seed {case.seed}"
            self._console.print(f"  {reproduce}")
            if result.contract.hint:
                self._console.print(Text(f"  hint: {result.contract.hint}"))
