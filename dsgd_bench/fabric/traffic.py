"""Communication patterns as traffic matrices, independent of any algorithm.

`dsgd_bench.fabric.mpi.bare_traffic` implements each pattern with raw MPI calls, which
separates the cost of the library and the network from the overhead of an algorithm.
"""

from collections.abc import Callable

import numpy as np
from msgspec import Struct
from numpy.typing import NDArray

Floats = NDArray[np.float64]


class Form(Struct, frozen=True):
    """A communication pattern.

    Attributes
    ----------
    summary : str
        Short description.
    models : callable
        Maps the number of ranks to a traffic matrix of shape (ranks, ranks). Entry
        (i, j) is the volume that rank i sends to rank j, in units of the model size.
    """

    summary: str
    models: Callable[[int], Floats]


def to_others(ranks: int, *distances: int) -> Floats:
    """Return the traffic matrix for sends to the ranks at the given ring offsets."""
    matrix = np.zeros((ranks, ranks))
    for distance in {distance % ranks for distance in distances} - {0}:
        matrix += np.roll(np.eye(ranks), distance, axis=1)
    return matrix


def one_message(ranks: int) -> Floats:
    """Return the traffic matrix for a single send from rank 0 to rank 1."""
    matrix = np.zeros((ranks, ranks))
    matrix[0, 1] = 1.0
    return matrix


def pairs(ranks: int) -> Floats:
    """Return the traffic matrix for swaps between ranks 0 and 1, 2 and 3, and so on."""
    matrix = np.zeros((ranks, ranks))
    for rank in range(ranks - ranks % 2):
        matrix[rank, rank ^ 1] = 1.0
    return matrix


def to_last(ranks: int) -> Floats:
    """Return the traffic matrix in which all other ranks send to the last rank."""
    matrix = np.zeros((ranks, ranks))
    matrix[:-1, -1] = 1.0
    return matrix


FORMS = {
    "message": Form("rank 0 sends to rank 1; the others are idle", one_message),
    "pairs": Form("pairs of ranks send to each other", pairs),
    "ring": Form("each rank sends to the next", lambda n: to_others(n, 1)),
    "neighbors": Form(
        "each rank sends to both ring neighbors", lambda n: to_others(n, 1, -1)
    ),
    "put": Form("RMA put to the next rank", lambda n: to_others(n, 1)),
    "get": Form("RMA get from the next rank", lambda n: to_others(n, -1)),
    "all-reduce": Form(
        "ring all-reduce: 2(n-1)/n models per rank",
        lambda n: to_others(n, 1) * 2 * (n - 1) / n,
    ),
    "server": Form("all ranks send to the last rank", to_last),
}
"""The communication patterns by name."""
