"""Registry of contracts, with the algorithms and backends to which each applies."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.testing import traits, universal
from dsgd_bench.testing.case import Case
from dsgd_bench.trial import resume_probe


@dataclass(frozen=True)
class Contract:
    """An invariant that an algorithm must satisfy.

    Attributes
    ----------
    holds : callable
        Test function; raises `ContractError` if a case violates the contract.
    claims : set of str
        The contract applies only to algorithms that declare all of these traits.
    alone : bool
        Whether the contract applies to single-rank runs only.
    only : str
        ``"virtual"`` or ``"mpi"`` to restrict the contract to that backend.
    lossless : bool
        Whether the contract compares with plain SGD, and therefore does not apply to
        algorithms with the trait ``lossy``.
    hint : str
        Advice that ``check`` prints when the contract is violated.
    """

    holds: Callable[[Case], None]
    claims: frozenset[str] = frozenset()
    alone: bool = False
    only: Literal["", "virtual", "mpi"] = ""
    lossless: bool = False
    hint: str = ""

    @property
    def name(self) -> str:
        """The contract's name on the command line."""
        return self.holds.__name__.replace("_", "-")

    @property
    def sentence(self) -> str:
        """One-line description: the first line of the test function's docstring."""
        return (inspect.getdoc(self.holds) or "").partition("\n")[0].rstrip(".")

    def lacks(self, algorithm: Algorithm) -> list[str]:
        """Return the traits that the algorithm lacks for this contract to apply."""
        exempt = ["not lossy"] if self.lossless and "lossy" in algorithm.traits else []
        return sorted(self.claims - algorithm.traits) + exempt

    def means_something(self, size: int, kind: str) -> bool:
        """Return whether the contract applies to `size` ranks on backend `kind`."""
        return self.only in ("", kind) and (size == 1 or not self.alone)


def _traits(*names: str) -> frozenset[str]:
    return frozenset(names)


LOSSY_HINT = (
    "if the method compresses or alters gradients on purpose, give settings at which "
    "it is exact, as in Facts(checked_with={'density': 1.0}), or add the trait 'lossy'"
)

FINAL_MODEL_HINT = (
    "when the generator is closed, the array x that it was given must hold the final "
    f"model; {LOSSY_HINT}"
)

CLIPPING_HINT = (
    "a step that is applied twice or late must keep its momentum: use own_update with "
    "every optimizer, or add the trait 'clipping-adds-momentum'"
)

CONTRACTS = {
    contract.name: contract
    for contract in (
        Contract(universal.runs),
        Contract(universal.first_model),
        Contract(universal.final_model, hint=FINAL_MODEL_HINT),
        Contract(universal.one_worker, alone=True, lossless=True, hint=LOSSY_HINT),
        Contract(universal.inactive_clipping, only="virtual", hint=CLIPPING_HINT),
        Contract(universal.reproducible, only="virtual"),
        Contract(universal.resumes, only="virtual", hint=resume_probe.REMEDY),
        Contract(universal.accounts),
        Contract(universal.traffic),
        Contract(universal.memory, only="mpi"),
        Contract(traits.synchronous, _traits("synchronous")),
        Contract(traits.same_everywhere, _traits("synchronous"), only="mpi"),
        Contract(traits.fair, _traits("asynchronous"), only="virtual"),
        Contract(traits.mean_preserving, _traits("mean-preserving")),
        Contract(traits.consensus, _traits("consensus")),
        Contract(traits.identical, _traits("identical")),
        Contract(
            traits.one_batch,
            _traits("synchronous", "identical"),
            lossless=True,
            hint=LOSSY_HINT,
        ),
        Contract(traits.eventually_identical, _traits("eventually-identical")),
        Contract(traits.push_sum, _traits("push-sum")),
        Contract(traits.per_gradient_lr, _traits("per-gradient-lr")),
    )
}
"""Contracts by name, in the order in which they are checked."""

MAX_NAME_LENGTH = max(map(len, CONTRACTS))
"""Length of the longest contract name."""
