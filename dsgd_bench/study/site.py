"""The place where a study runs: its machine, its job and its simulated cluster."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from dsgd_bench.config.cluster import DEFAULT_CLUSTER, Cluster
from dsgd_bench.host.placement import LocalPlacement
from dsgd_bench.spec.machine import Machine

NodesOf = Literal["job", "machine", "network"]


@dataclass(frozen=True)
class Site:
    """The place where a study will run.

    Attributes
    ----------
    nodes_of : str
        The study's nodes: those of the enclosing ``job`` or of this host, of a
        new job on the ``machine``, or of a simulated ``network``.
    rank_nodes : sequence of str
        The node of each rank, inside an MPI job.
    gather_gpus, gather_places : callable
        Return the GPU and the cores of each rank, inside an MPI job; collective.
    cluster : Cluster
        The cluster of a simulation, and of the simulated searches of tuning.
    trains : bool
        Whether the command runs or submits the study, unlike ``plan`` or ``status``.
    results : Path or None
        The parent of the study's results folder, if the command has one.
    ranks : sequence of int
        The only sizes that will run, if ``--ranks`` names any.
    """

    machine: Machine
    nodes_of: NodesOf = "job"
    rank_nodes: Sequence[str] = ()
    gather_gpus: Callable[[], Sequence[str]] = tuple
    gather_places: Callable[[], Sequence[LocalPlacement]] = tuple
    cluster: Cluster = DEFAULT_CLUSTER
    trains: bool = True
    results: Path | None = None
    ranks: Sequence[int] = ()
