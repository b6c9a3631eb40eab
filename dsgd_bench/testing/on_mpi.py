"""Contract checking on real MPI ranks, launched in the same way as by ``run``.

One job checks the contracts in sequence. All ranks see a numerical mismatch and move on
to the next contract. An exception on one rank aborts the job, because the other ranks
would hang.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd_bench import arrays
from dsgd_bench.errors import LaunchError
from dsgd_bench.io import printing
from dsgd_bench.plugins import loader
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import rank_process
from dsgd_bench.study.ranks.watchdog import Watchdog
from dsgd_bench.testing.case import Case, resolve_algorithm
from dsgd_bench.testing.contracts import CONTRACTS, Contract
from dsgd_bench.testing.ranks import RankFunction
from dsgd_bench.testing.shrinking import Violation
from dsgd_bench.testing.violations import ContractError
from dsgd_bench.trial import devices

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

SIZES = (1, 2, 4)
"""Rank counts. All contracts are checked on four ranks, where some pairs of ranks are
not neighbors. Only the violated ones are checked again on fewer ranks."""

WATCHDOG_SECONDS = 20.0
"""Seconds without a completed step after which the ranks are terminated."""

RESULT_PREFIX = "DSGD_BENCH_CHECK "
"""Prefix of the output lines that report the start and the result of a contract."""


HUNG_RANK_PATTERN = re.compile(r"watchdog: (rank \d+) ")
"""Pattern of the line before the stack dump of a rank that the watchdog terminates."""


class LaunchedRanks:
    """`RankBackend` of an MPI job.

    Parameters
    ----------
    transport : str
        The machine file's transport for vectors within a node.

    Attributes
    ----------
    in_local_work : bool
        Whether this rank is running rank-local work, so that the other ranks would not
        see an exception that it raises.
    """

    kind = "mpi"

    def __init__(
        self, fabric: "MpiFabric", watchdog: Watchdog, transport: str = "auto"
    ) -> None:
        self._fabric, self._watchdog, self._transport = fabric, watchdog, transport
        self.in_local_work = False

    def select_cases(self, cases: list[Any]) -> list[Any]:
        return cases[:1]  # the simulator has covered all of them

    def together(
        self, size: int, work: RankFunction, *, seed: int = 0, **network: Any
    ) -> list[Any]:
        del seed, network
        fabric, results = self._fabric, None
        group = fabric.split(range(size))  # has its own ledger
        self.in_local_work = True
        with rank_process.watch_trial(
            self._watchdog, fabric, group, None, WATCHDOG_SECONDS
        ):
            if group is not None:
                transported: Any = devices.with_transport(
                    group, arrays.HOST, self._transport, 0
                )
                results = transported.gather(work(transported))
                if transported is not group:
                    transported.close()
                group.close()
            gathered = fabric.gather(results)[0]
        self.in_local_work = False
        return list(gathered)


def find_smallest_violations(
    contracts: Sequence[Contract], kind: str, sizes: Sequence[int], machine: Machine
) -> list[tuple[Contract, Violation | None]]:
    """Check the contracts on the largest size, and shrink each failing case.

    Returns each contract with its smallest failing case, or None if it holds. If the
    job was aborted, the contracts that it did not reach are omitted.

    Raises
    ------
    LaunchError
        If the ranks cannot be launched.
    """
    *smaller_sizes, largest = sizes
    names = [
        contract.name
        for contract in contracts
        if contract.means_something(largest, "mpi")
    ]
    results = check_in_job(names, kind, largest, machine) if names else {}
    unshrunk = [name for name, violation in results.items() if violation]
    for size in smaller_sizes:
        if unshrunk:
            rechecked = check_in_job(unshrunk, kind, size, machine)
            results |= {
                name: violation for name, violation in rechecked.items() if violation
            }
            unshrunk = [name for name in unshrunk if not rechecked.get(name)]
    return [
        (contract, results[contract.name])
        for contract in contracts
        if contract.name in results
    ]


def check_in_job(
    names: Sequence[str], kind: str, size: int, machine: Machine
) -> dict[str, Violation | None]:
    """Check contracts in one MPI job; map each name to its violation or None.

    If the job was aborted, the contracts that it did not reach are omitted.

    Raises
    ------
    LaunchError
        If the ranks cannot be launched.
    """
    results: dict[str, Violation | None] = {}
    started: list[str] = []
    case = Case(kind, size)
    abort_parser = AbortParser(case.file)

    def handle_line(line: str) -> None:
        if not line.startswith(RESULT_PREFIX):
            abort_parser.parse_line(line)
            return
        report = json.loads(line.removeprefix(RESULT_PREFIX))
        name, error = report["contract"], report["error"]
        started.append(name)
        if report["ended"]:
            results.setdefault(
                name, Violation(case, ContractError(**error)) if error else None
            )

    arguments = ["check-rank", loader.reference_to(kind), str(size), *names]
    arguments += ["--transport", machine.transport]
    status = rank_process.launch_subcommand(machine, size, arguments, handle_line)
    reason = abort_parser.reason() or f"the MPI job exited with status {status}"
    if status and not started:
        raise LaunchError(
            f"no contract could be checked on MPI (see --no-mpi): {reason}"
        )
    if status and started[-1] not in results:
        results[started[-1]] = Violation(case, ContractError(reason))
    return results


class AbortParser:
    """Parser that condenses the output of aborted ranks into one error message.

    Parameters
    ----------
    file : str
        The algorithm's source file, which is searched for in the stacks of hung ranks.
    """

    def __init__(self, file: str) -> None:
        self._name = Path(file).name
        self._frame = re.compile(rf'  File "{re.escape(file)}", line (\d+) in ')
        self._message = self._rank = ""
        self._lines: dict[str, str] = {}

    def parse_line(self, line: str) -> None:
        """Process one line of output."""
        self._message = self._message or rank_process.parse_error_message(line)
        if hung := HUNG_RANK_PATTERN.match(line):
            self._rank = hung[1]
        elif frame := self._frame.match(line):  # the innermost frame comes first
            self._lines.setdefault(self._rank, frame[1])

    def reason(self) -> str:
        """Return the reason for the abort, or an empty string if it is unknown."""
        if not self._lines:
            return self._message
        where = [
            f"{rank} is at line {line}" for rank, line in sorted(self._lines.items())
        ]
        return (
            f"no step completed in {WATCHDOG_SECONDS:g} s: "
            f"{', '.join(where)} of {self._name}"
        )


def run_check_rank(
    algorithm: str, size: int, names: Sequence[str], transport: str = "auto"
) -> None:
    """Run this process as one rank of the job that `check_in_job` launches."""
    rank_process.prepare_process()
    kind = resolve_algorithm(algorithm)
    fabric = rank_process.connect_with_watchdog(size)
    with rank_process.progress_watchdog(fabric, WATCHDOG_SECONDS) as watchdog:
        ranks = LaunchedRanks(fabric, watchdog, transport)
        for name in names:
            if fabric.rank == 0:
                _report(name, ended=False)
            error = None
            try:
                CONTRACTS[name].holds(Case(kind, size, ranks=ranks))
            except ContractError as violation:
                error = violation
            if fabric.rank == 0 or ranks.in_local_work:
                _report(name, error)
            if ranks.in_local_work:
                fabric.abort(rank_process.EXIT_FAILED)
    rank_process.finalize(fabric)


def _report(
    name: str, error: ContractError | None = None, *, ended: bool = True
) -> None:
    report = {"contract": name, "ended": ended, "error": error and asdict(error)}
    printing.print_lines([RESULT_PREFIX + json.dumps(report)])
