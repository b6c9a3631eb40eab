"""The ways to run a form other than as the benchmark measured it."""

from enum import Enum, auto
from typing import NamedTuple

from dsgd_bench.analysis.standard.advice.rows import JobSize


class Scope(Enum):
    """The nodes of the job that take part; its ranks, if it has a single node."""

    ALL_NODES = auto()
    ONE_NODE = auto()
    FEWER_NODES = auto()
    WITHOUT_STRAGGLER = auto()
    """All but those that the condition slows down."""


class Deployment(NamedTuple):
    """The nodes and the messages with which a form runs.

    Attributes
    ----------
    size : JobSize or None
        The size of the job, if it is smaller than the measured one.
    """

    scope: Scope = Scope.ALL_NODES
    size: JobSize | None = None
    message_bits: int = 32


AS_MEASURED = Deployment()
