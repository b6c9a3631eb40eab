"""Communication patterns as traffic matrices, independent of any algorithm.

`dsgd_bench.fabric.mpi.raw_traffic` implements each pattern with raw MPI calls, which
separates the cost of the library and the network from the overhead of an algorithm.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

import numpy as np
from msgspec import Struct
from numpy.typing import NDArray

if TYPE_CHECKING:
    from dsgd_bench.host.links import HostLinks

TrafficMatrix = NDArray[np.float64]


class TrafficPattern(Struct, frozen=True):
    """A communication pattern.

    Attributes
    ----------
    models : callable
        Maps the number of ranks to a traffic matrix of shape (ranks, ranks). Entry
        (i, j) is the volume that rank i sends to rank j, in units of the model size.
    reduces : bool
        Whether the ranks of a host can combine their vectors and send as one rank.
    """

    summary: str
    models: Callable[[int], TrafficMatrix]
    reduces: bool = False

    def lower_bound(self, links: "HostLinks", nbytes: int) -> float:
        """Return the seconds that the busiest link needs for models of `nbytes`."""
        if self.reduces:
            links = links.one_rank_per_host()
        return float(links.busy(self.models(len(links.hosts)) * nbytes).max())


def _ring_matrix(ranks: int, *distances: int) -> TrafficMatrix:
    """Return the traffic matrix for sends to the ranks at the given ring offsets."""
    matrix = np.zeros((ranks, ranks))
    for distance in {distance % ranks for distance in distances} - {0}:
        matrix += np.roll(np.eye(ranks), distance, axis=1)
    return matrix


def _single_message_matrix(ranks: int) -> TrafficMatrix:
    """Return the traffic matrix for a single send from rank 0 to rank 1."""
    matrix = np.zeros((ranks, ranks))
    matrix[0, 1] = 1.0
    return matrix


def _pairwise_matrix(ranks: int) -> TrafficMatrix:
    """Return the traffic matrix for swaps between ranks 0 and 1, 2 and 3, and so on."""
    matrix = np.zeros((ranks, ranks))
    for rank in range(ranks - ranks % 2):
        matrix[rank, rank ^ 1] = 1.0
    return matrix


def _server_matrix(ranks: int) -> TrafficMatrix:
    """Return the traffic matrix in which all other ranks send to the last rank."""
    matrix = np.zeros((ranks, ranks))
    matrix[:-1, -1] = 1.0
    return matrix


TRAFFIC_PATTERNS = {
    "message": TrafficPattern(
        "rank 0 sends to rank 1; the others are idle", _single_message_matrix
    ),
    "pairs": TrafficPattern("pairs of ranks send to each other", _pairwise_matrix),
    "ring": TrafficPattern("each rank sends to the next", lambda n: _ring_matrix(n, 1)),
    "neighbors": TrafficPattern(
        "each rank sends to both ring neighbors", lambda n: _ring_matrix(n, 1, -1)
    ),
    "put": TrafficPattern("RMA put to the next rank", lambda n: _ring_matrix(n, 1)),
    "get": TrafficPattern("RMA get from the next rank", lambda n: _ring_matrix(n, -1)),
    "all-reduce": TrafficPattern(
        "ring all-reduce: 2(n-1)/n models per rank",
        lambda n: _ring_matrix(n, 1) * 2 * (n - 1) / n,
        reduces=True,
    ),
    "server": TrafficPattern("all ranks send to the last rank", _server_matrix),
}
