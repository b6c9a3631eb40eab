"""Contract tests for algorithms: universal invariants and those implied by traits.

The test suite checks the built-in algorithms against these contracts, in the simulator
and on MPI. For example,

    CONTRACTS["mean-preserving"].holds(Case("adpsgd", size=5, seed=3))

raises `ContractError` if the contract is violated on five ranks with scheduler seed 3.
"""

from dsgd_bench.testing.case import Case
from dsgd_bench.testing.contracts import CONTRACTS, Contract
from dsgd_bench.testing.violations import ContractError

__all__ = ["CONTRACTS", "Case", "Contract", "ContractError"]
