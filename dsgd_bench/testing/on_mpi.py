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
from dsgd_bench.io import printing
from dsgd_bench.plugins import loader
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import rank_process
from dsgd_bench.study.watchdog import Watchdog
from dsgd_bench.testing.broken import ContractError
from dsgd_bench.testing.case import Case, known
from dsgd_bench.testing.contracts import CONTRACTS, Contract
from dsgd_bench.testing.ranks import Work
from dsgd_bench.testing.search import Broken
from dsgd_bench.trial import places

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

SIZES = (1, 2, 4)
"""Rank counts. All contracts are checked on four ranks, where some pairs of ranks are
not neighbors. Only the violated ones are checked again on fewer ranks."""

WATCHDOG = 20.0
"""Seconds without a completed step after which the ranks are terminated."""

ANSWER = "DSGD_BENCH_CHECK "
"""Prefix of the output lines that report the start and the result of a contract."""


HANGS = re.compile(r"watchdog: (rank \d+) ")
"""Pattern of the line before the stack dump of a rank that the watchdog terminates."""


class LaunchedRanks:
    """`Ranks` of an MPI job.

    Parameters
    ----------
    fabric : MpiFabric
        Fabric that spans all ranks of the job.
    watchdog : Watchdog
        Monitors the progress of the ranks.

    Attributes
    ----------
    apart : bool
        Whether this rank is running rank-local work, so that the other ranks would not
        see an exception that it raises.
    """

    kind = "mpi"

    def __init__(self, fabric: "MpiFabric", watchdog: Watchdog) -> None:
        self._fabric, self._watchdog = fabric, watchdog
        self.apart = False

    def some(self, cases: list[Any]) -> list[Any]:
        return cases[:1]  # the simulator has covered all of them

    def together(
        self, size: int, work: Work, *, seed: int = 0, **network: Any
    ) -> list[Any]:
        del seed, network
        fabric, results = self._fabric, None
        part = fabric.part(range(size))  # has its own ledger
        self.apart = True
        with rank_process.in_trial(self._watchdog, fabric, part, None, WATCHDOG):
            if part is not None:
                reaching: Any = places.reaching(part, arrays.HOST, "auto", 0)
                results = reaching.gather(work(reaching))
                if reaching is not part:
                    reaching.close()
                part.close()
            gathered = fabric.gather(results)[0]
        self.apart = False
        return list(gathered)


def smallest(
    contracts: Sequence[Contract], kind: str, sizes: Sequence[int], machine: Machine
) -> list[tuple[Contract, Broken | None]]:
    """Check the contracts on the largest size, and shrink each failing case.

    Returns each contract with its smallest failing case, or None if it holds. If the
    job was aborted, the contracts that it did not reach are omitted.

    Raises
    ------
    LaunchError
        If the ranks cannot be launched.
    """
    *fewer, most = sizes
    names = [one.name for one in contracts if one.means_something(most, "mpi")]
    found = try_out(names, kind, most, machine) if names else {}
    left = [name for name, broken in found.items() if broken]
    for size in fewer:
        if left:
            again = try_out(left, kind, size, machine)
            found |= {name: broken for name, broken in again.items() if broken}
            left = [name for name in left if not again.get(name)]
    return [(one, found[one.name]) for one in contracts if one.name in found]


def try_out(
    names: Sequence[str], kind: str, size: int, machine: Machine
) -> dict[str, Broken | None]:
    """Check contracts in one MPI job; map each name to its violation or None.

    If the job was aborted, the contracts that it did not reach are omitted.

    Raises
    ------
    LaunchError
        If the ranks cannot be launched.
    """
    found: dict[str, Broken | None] = {}
    begun: list[str] = []
    case = Case(kind, size)
    last_words = LastWords(case.file)

    def listen(line: str) -> None:
        if not line.startswith(ANSWER):
            last_words.hear(line)
            return
        answer = json.loads(line.removeprefix(ANSWER))
        name, error = answer["contract"], answer["error"]
        begun.append(name)
        if answer["ended"]:
            found.setdefault(
                name, Broken(case, ContractError(**error)) if error else None
            )

    words = ["check-rank", loader.reference_to(kind), str(size), *names]
    status = rank_process.start(machine, size, words, listen)
    if status and begun and begun[-1] not in found:
        why = last_words.sentence() or f"the MPI job exited with status {status}"
        found[begun[-1]] = Broken(case, ContractError(why))
    return found


class LastWords:
    """Parser that condenses the output of aborted ranks into one error message.

    Parameters
    ----------
    file : str
        The algorithm's source file, which is searched for in the stacks of hung ranks.
    """

    def __init__(self, file: str) -> None:
        self._name = Path(file).name
        self._frame = re.compile(rf'  File "{re.escape(file)}", line (\d+) in ')
        self._said = self._rank = ""
        self._lines: dict[str, str] = {}

    def hear(self, line: str) -> None:
        """Process one line of output."""
        self._said = self._said or rank_process.sentence(line)
        if hangs := HANGS.match(line):
            self._rank = hangs[1]
        elif frame := self._frame.match(line):  # the innermost frame comes first
            self._lines.setdefault(self._rank, frame[1])

    def sentence(self) -> str:
        """Return the reason for the abort, or an empty string if it is unknown."""
        if not self._lines:
            return self._said
        where = [f"{rank} is at line {at}" for rank, at in sorted(self._lines.items())]
        return (
            f"no step completed in {WATCHDOG:g} s: {', '.join(where)} of {self._name}"
        )


def on_rank(algorithm: str, size: int, names: Sequence[str]) -> None:
    """Run this process as one rank of the job that `try_out` launches."""
    rank_process.prepare_process()
    kind = known(algorithm)
    fabric = rank_process.meet(size)
    with rank_process.answering(fabric, WATCHDOG) as watchdog:
        ranks = LaunchedRanks(fabric, watchdog)
        for name in names:
            if fabric.rank == 0:
                _answer(name, ended=False)
            error = None
            try:
                CONTRACTS[name].holds(Case(kind, size, ranks=ranks))
            except ContractError as broken:
                error = broken
            if fabric.rank == 0 or ranks.apart:
                _answer(name, error)
            if ranks.apart:
                fabric.abort(rank_process.FAILED)
    rank_process.leave(fabric)


def _answer(
    name: str, error: ContractError | None = None, *, ended: bool = True
) -> None:
    said = {"contract": name, "ended": ended, "error": error and asdict(error)}
    printing.lines([ANSWER + json.dumps(said)])
