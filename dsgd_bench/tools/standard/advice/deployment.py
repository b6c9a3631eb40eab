"""The ways to run a form other than as the benchmark measured it."""

from enum import Enum, StrEnum, auto
from typing import NamedTuple

from dsgd_bench.analysis.job_size import JobSize


class Scope(Enum):
    """The nodes that a job asks for, before it excludes any; on one node, its ranks."""

    ALL_NODES = auto()
    ONE_NODE = auto()
    FEWER_NODES = auto()
    WITHOUT_STRAGGLER = auto()
    """All but those that the condition slows down."""


class Remedy(StrEnum):
    """A measure against a fault that the diagnosis has found."""

    REPLACE = "replace"
    BALANCE = "balance"
    EXCLUDE = "exclude"
    REORDER = "reorder"


class Deployment(NamedTuple):
    """The nodes on which a form runs.

    Attributes
    ----------
    size : JobSize or None
        The size of the job, if it is smaller than the measured one.
    excluded_ranks, excluded_hosts : tuple
        The faulty nodes that are left out. On a single node, there are only ranks.
        Hosts without ranks are replaced by healthy ones.
    host_order : tuple of str
        The hosts, if they are reordered.
    is_balanced : bool
        Whether the faulty ranks get fewer samples.
    """

    scope: Scope = Scope.ALL_NODES
    size: JobSize | None = None
    excluded_ranks: tuple[int, ...] = ()
    excluded_hosts: tuple[str, ...] = ()
    host_order: tuple[str, ...] = ()
    is_balanced: bool = False

    @property
    def keeps_hosts(self) -> bool:
        """Whether it uses the benchmark's hosts in their order, as a trial can."""
        is_moved = self.excluded_ranks or self.excluded_hosts or self.host_order
        return self.scope is Scope.ALL_NODES and not is_moved

    @property
    def remedy(self) -> Remedy | None:
        """The most drastic of its remedies."""
        if self.excluded_ranks:
            return Remedy.EXCLUDE
        if self.excluded_hosts:
            return Remedy.REPLACE
        if self.host_order:
            return Remedy.REORDER
        return Remedy.BALANCE if self.is_balanced else None


AS_MEASURED = Deployment()
