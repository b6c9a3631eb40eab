"""Test cases for contracts: an algorithm, a rank count and a scheduler seed."""

import inspect
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from dsgd_bench import graphs
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.arrays import Array
from dsgd_bench.config import pinning
from dsgd_bench.errors import ConfigError, FabricError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.spec.schema import did_you_mean
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import RankRecord, initial_model_for, run_rank
from dsgd_bench.testing.ranks import RankBackend, RankFunction, VirtualRanks
from dsgd_bench.testing.violations import ContractError, to_contract_error

ADVERSARIAL_NETWORK = {"latency": 1e-4, "bandwidth": 1e6, "jitter": 3.0, "pieces": 2}
"""Adversarial network: an exchange takes about as long as a gradient, jitter stretches
each delay by up to a factor of four, and every transfer arrives in pieces."""

GRADIENT_TIME_VARIATION = 0.5
"""Coefficient of variation of the gradient times on the adversarial network."""


def resolve_algorithm(name: str) -> str:
    """Resolve a user-supplied algorithm name to the name that trials use.

    Raises
    ------
    ConfigError
        If the algorithm does not exist or cannot be imported.
    """
    kind = pinning.resolve_name(ALGORITHMS, name)
    if kind not in ALGORITHMS:
        raise ConfigError(
            f"there is no algorithm {name[:80]!r}{did_you_mean(name, ALGORITHMS)}: "
            "see dsgd-bench list algorithms, or give a plug-in as 'file.py:name'"
        )
    ALGORITHMS[kind]  # the lookup imports and validates the algorithm
    return kind


@dataclass(frozen=True)
class Case:
    """One test case: an algorithm, a number of ranks and a schedule.

    Attributes
    ----------
    kind : str
        The algorithm: a registered name, or a plug-in such as ``mine.py:my_sgd``. It is
        normalized with `resolve_algorithm`.
    size : int
        Number of ranks, including servers.
    seed : int
        Scheduler seed. 0 selects a uniform network and constant gradient times; any
        other value selects an adversarial schedule.
    ranks : RankBackend
        Backend that runs the ranks.
    longest : int
        Maximum number of steps, lowered to find the first failing step.
    optimizer : OptimizerSpec, optional
        The optimizer of the contracts that do not choose one; by default plain SGD.
    """

    kind: str
    size: int
    seed: int = 0
    ranks: RankBackend = field(default_factory=VirtualRanks)
    longest: int = 1000
    optimizer: OptimizerSpec | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "kind", resolve_algorithm(self.kind))

    @property
    def algorithm(self) -> Algorithm:
        """The algorithm's registry entry."""
        return ALGORITHMS[self.kind]

    @property
    def file(self) -> str:
        """The algorithm's source file, whose lines error messages cite."""
        return inspect.getsourcefile(inspect.unwrap(self.algorithm.steps)) or ""

    @property
    def virtual(self) -> bool:
        """Whether the case runs in the simulator."""
        return self.ranks.kind == "virtual"

    def steps(self, usual: int) -> int:
        """Return the contract's default step count `usual`, capped at `longest`."""
        return min(usual, self.longest)

    def start(self, rank: int) -> Array:
        """Return a rank's initial model, distinct per rank if the algorithm allows."""
        return initial_model_for(self.kind, rank)

    def graphs(self) -> list[dict[str, str]]:
        """Return the algorithm settings for each graph to test.

        Only graphs that the algorithm supports at this size are included. An
        adversarial schedule tests one of them, chosen by the seed.
        """
        if "graph" not in self.algorithm.settings:
            return [{}]
        supported = []
        for name in graphs.EXAMPLES:
            try:
                self.algorithm.graphs({"graph": name}, self.size)
            except ConfigError:
                continue
            supported.append({"graph": name})
        if self.seed:
            return [supported[self.seed % len(supported)]]
        return self.ranks.select_cases(supported)

    def walk(self, *, apart: bool = False, **options: Any) -> list[RankRecord]:
        """Run the algorithm on every rank; see `harness.run_rank`.

        The ranks start from distinct models if `apart` is true, else from a common one.

        Raises
        ------
        ContractError
            See `together`.
        """

        def work(fabric: Fabric) -> RankRecord:
            start = self.start(fabric.rank if apart else 0)
            return self.walk_on(fabric, start=start, **options)

        return self.together(work)

    def walk_on(self, fabric: Fabric, **options: Any) -> RankRecord:
        """Run the algorithm on one rank; a nonzero seed varies the gradient times."""
        if self.seed:
            options = {
                "variation": GRADIENT_TIME_VARIATION,
                "seed": self.seed,
                **options,
            }
        defaults: dict[str, Any] = {
            "settings": self.algorithm.checked_with,
            "optimizer": self.optimizer,
        }
        return run_rank(fabric, self.kind, **defaults | options)

    def together(self, work: RankFunction) -> list[Any]:
        """Run ``work(fabric)`` on every rank and return the results by rank.

        Raises
        ------
        ContractError
            If a rank raises an exception, or the ranks deadlock.
        """
        fabrics: list[Fabric] = []

        def guarded(fabric: Fabric) -> Any:
            fabrics.append(fabric)
            try:
                with np.errstate(all="ignore"):  # the contracts report inf and NaN
                    return work(fabric)
            except Exception as error:
                step = fabric.ledger.steps + 1
                raise to_contract_error(error, self.file, fabric.rank, step) from error

        network = ADVERSARIAL_NETWORK if self.seed else {}
        try:
            return self.ranks.together(self.size, guarded, seed=self.seed, **network)
        except FabricError as error:  # not raised by any one rank: a deadlock
            step = min(fabric.ledger.steps for fabric in fabrics) + 1
            raise ContractError(str(error), step=step) from error
