"""Contract checking for one algorithm: first in the simulator, then on MPI."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.strict import nearest
from dsgd_bench.testing import on_mpi, search, universal
from dsgd_bench.testing.contracts import CONTRACTS, Contract
from dsgd_bench.testing.search import Broken


@dataclass(frozen=True)
class Asked:
    """Selection of the contracts and cases to check.

    Attributes
    ----------
    contracts : sequence of Contract
        The contracts, in the order in which they are checked.
    ranks, seed : int, optional
        Restrict the check to one rank count or scheduler seed. By default several are
        tested.
    machine : Machine, optional
        Machine whose launcher starts the MPI ranks. None skips the checks on MPI.
    """

    contracts: Sequence[Contract] = tuple(CONTRACTS.values())
    ranks: int | None = None
    seed: int | None = None
    machine: Machine | None = None


@dataclass(frozen=True)
class Finding:
    """Result of checking one contract.

    Attributes
    ----------
    contract : Contract
        The contract.
    on : str
        ``"virtual"`` or ``"mpi"``; empty if the contract does not apply.
    broken : Broken, optional
        The smallest failing case, or None if there is no violation.
    """

    contract: Contract
    on: str = ""
    broken: Broken | None = None


def contracts(names: Sequence[str] | None) -> tuple[Contract, ...]:
    """Return the named contracts, or all contracts if `names` is empty.

    Raises
    ------
    ConfigError
        If a name is unknown.
    """
    for name in names or ():
        if name not in CONTRACTS:
            raise ConfigError(
                f"there is no contract {name[:80]!r}{nearest(name, CONTRACTS)}: use "
                f"one of {', '.join(CONTRACTS)}"
            )
    return tuple(CONTRACTS[name] for name in names or CONTRACTS)


def check(kind: str, asked: Asked) -> Iterator[Finding]:
    """Check the contracts and yield each result as soon as it is available.

    Contracts that fail in the simulator are not checked on MPI. If the contract
    ``runs`` fails, all remaining contracts are skipped.

    Raises
    ------
    ConfigError
        If the algorithm does not support the requested number of ranks.
    LaunchError
        If the MPI ranks cannot be launched.
    """
    algorithm = ALGORITHMS[kind]
    sizes = search.possible(kind, [asked.ranks] if asked.ranks else search.SIZES)
    seeds = search.SEEDS if asked.seed is None else [asked.seed]
    left = []
    for contract in asked.contracts:
        if contract.lacks(algorithm):
            yield Finding(contract)
            continue
        left.append(contract)
        if any(contract.means_something(size, "virtual") for size in sizes):
            broken = search.smallest(contract, kind, sizes, seeds)
            yield Finding(contract, "virtual", broken)
            if broken:
                left.pop()
                if contract.holds is universal.runs:
                    return
    if asked.machine is not None:
        launched = search.possible(kind, [asked.ranks] if asked.ranks else on_mpi.SIZES)
        found = on_mpi.smallest(left, kind, launched, asked.machine)
        yield from (Finding(contract, "mpi", broken) for contract, broken in found)
