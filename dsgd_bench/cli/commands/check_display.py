"""Output of ``check``: one line per contract, then the smallest failing cases."""

from rich.text import Text

from dsgd_bench.cli.console import console
from dsgd_bench.testing.check import ContractResult
from dsgd_bench.testing.contracts import CONTRACTS

HELD, BROKEN = ("passed", "green"), ("failed", "bold red")
WIDTH = max(map(len, CONTRACTS))


class CheckDisplay:
    """Printer of the contract results of one algorithm.

    Parameters
    ----------
    command : str
        Command line that checks this algorithm, used to print how to reproduce a
        failure.

    Attributes
    ----------
    broken : list of ContractResult
        Results of the violated contracts.
    """

    def __init__(self, command: str) -> None:
        self.broken: list[ContractResult] = []
        self._command = command
        self._console = console()
        self._on_mpi = 0
        self._unclaimed: list[str] = []

    def show(self, finding: ContractResult) -> None:
        """Print a result, except for an MPI pass that repeats a simulated pass."""
        contract = finding.contract
        if finding.violation:
            self.broken.append(finding)
            held_before = finding.backend == "mpi" and contract.only != "mpi"
            on = "on MPI: " if held_before else ""
            self._line(BROKEN, contract.name, on + contract.sentence)
        elif not finding.backend:
            self._unclaimed.append(contract.name)
        elif finding.backend in {"virtual", contract.only}:
            self._line(HELD, contract.name, contract.sentence)
        self._on_mpi += finding.backend == "mpi" and not finding.violation

    def _line(self, verdict: tuple[str, str], name: str, text: str) -> None:
        word, style = verdict
        self._console.print(
            Text(f"{word:7}", style) + Text(f"{name:{WIDTH + 2}}{text}")
        )

    def conclude(self) -> None:
        """Print each violation's smallest failing case and how to reproduce it."""
        if self._unclaimed:
            names = ", ".join(self._unclaimed)
            self._console.print(Text(f"not applicable to its traits: {names}", "dim"))
        if self._on_mpi:
            self._console.print(f"{self._on_mpi} passed on MPI")
        for finding in self.broken:
            name, found = finding.contract.name, finding.violation
            if found is None:
                continue
            case = found.case
            ranks = f"{case.size} rank{'s' * (case.size > 1)}"
            on = f"schedule {case.seed}" if finding.backend == "virtual" else "MPI"
            self._console.print()
            self._console.print(f"{name} failed on {ranks}, {on}:")
            self._console.print(Text(f"  {found.error}", "bold"))
            again = f"{self._command} --contract {name} --ranks {case.size}"
            if finding.backend == "virtual":
                again += f" --seed {case.seed}"
            self._console.print(f"  {again}")
            if finding.contract.hint:
                self._console.print(Text(f"  hint: {finding.contract.hint}"))
