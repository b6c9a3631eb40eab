"""Output of ``check``: one line per contract, then the smallest failing cases."""

from rich.text import Text

from dsgd_bench.cli.console import create_console
from dsgd_bench.testing.check import ContractResult
from dsgd_bench.testing.contracts import CONTRACTS

PASSED_LABEL, FAILED_LABEL = ("passed", "green"), ("failed", "bold red")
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
        self._console = create_console()
        self._passed_on_mpi = 0
        self._not_applicable: list[str] = []

    def show(self, finding: ContractResult) -> None:
        """Print a result, except for an MPI pass that repeats a simulated pass."""
        contract = finding.contract
        if finding.violation:
            self.broken.append(finding)
            passed_in_simulator = finding.backend == "mpi" and contract.only != "mpi"
            prefix = "on MPI: " if passed_in_simulator else ""
            self._print_result(FAILED_LABEL, contract.name, prefix + contract.sentence)
        elif not finding.backend:
            self._not_applicable.append(contract.name)
        elif finding.backend in {"virtual", contract.only}:
            self._print_result(PASSED_LABEL, contract.name, contract.sentence)
        self._passed_on_mpi += finding.backend == "mpi" and not finding.violation

    def _print_result(self, verdict: tuple[str, str], name: str, text: str) -> None:
        label, style = verdict
        self._console.print(
            Text(f"{label:7}", style) + Text(f"{name:{WIDTH + 2}}{text}")
        )

    def print_summary(self) -> None:
        """Print each violation's smallest failing case and how to reproduce it."""
        if self._not_applicable:
            names = ", ".join(self._not_applicable)
            self._console.print(Text(f"not applicable to its traits: {names}", "dim"))
        if self._passed_on_mpi:
            self._console.print(f"{self._passed_on_mpi} passed on MPI")
        for finding in self.broken:
            name, failure = finding.contract.name, finding.violation
            if failure is None:
                continue
            case = failure.case
            ranks = f"{case.size} rank{'s' * (case.size > 1)}"
            where = f"schedule {case.seed}" if finding.backend == "virtual" else "MPI"
            self._console.print()
            self._console.print(f"{name} failed on {ranks}, {where}:")
            self._console.print(Text(f"  {failure.error}", "bold"))
            reproduce = f"{self._command} --contract {name} --ranks {case.size}"
            if finding.backend == "virtual":
                reproduce += f" --seed {case.seed}"
            self._console.print(f"  {reproduce}")
            if finding.contract.hint:
                self._console.print(Text(f"  hint: {finding.contract.hint}"))
