"""AD-PSGD in difference form: lock-free averaging by accumulating half differences.

This is a variant of `adpsgd` (arXiv:1710.06952), not the paper's algorithm. The
pairwise averaging is split into two additions, so it needs neither locks nor ordering.
Worker i, with a random neighbor j, computes

    g     =  gradient of F at the current x_i
    d     =  (x_j - x_i) / 2                  from two reads, element by element
    x_i  <-  x_i + d;   x_j  <-  x_j - d      two accumulate operations
    x_i  <-  x_i - lr g                       also an accumulate

The sum of all replicas is conserved under any interleaving, but consensus is not
guaranteed. If two exchanges overlap on one rank, each acts on the values it read, so
the pair does not end up equal. Two workers that pick each other at the same time swap
their models, and keep doing so if they run in lock step. A worker in many concurrent
exchanges receives all their updates: in lock step, the hub of a star diverges from its
leaves.

Traffic      one model in each direction per gradient, plus a read of the local replica
Memory       five vectors (replica, model copy, gradient, two for the accumulate)
Fixed point  same as `adpsgd`
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.adpsgd import PAPER_TIMES
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, BoundInputs, Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.pairwise.lock_free_replicas import LockFreeReplicas
from dsgd_bench.spec.ranges import GraphName


def lower_bound(case: BoundInputs) -> Bound | None:
    """Return the `adpsgd` bound, which without locks holds only for equal links."""
    return None if case.links.uneven else bounds.after_pair(case)


@algorithm(
    "adpsgd-delta",
    Facts(
        display_name="AD-PSGD in difference form",
        paper="this suite; after arXiv:1710.06952, Algorithm 1",
        traits={"asynchronous", "mean-preserving", "undirected"},
        vectors=5,
        waits_for="none",
        models_sent=1,
        traffic="pairs",
        staleness="gradients",
        bound=lower_bound,
        one_sided=True,
        in_turn=True,
        paper_times=PAPER_TIMES,
        elementwise=True,
        lock_free=True,
    ),
)
def adpsgd_delta(x: Array, worker: Worker, *, graph: GraphName = "complete") -> Steps:
    """Yield the copy of this worker's model at which each gradient is computed.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer, random stream and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`.
    """
    g = np.zeros_like(x)
    neighbors = worker.neighbors(graph)
    with LockFreeReplicas(worker.fabric, x, worker.update, worker.state) as replicas:
        replicas.connect(neighbors)
        while True:
            yield x
            worker.gradient(x, out=g)
            replicas.average_with(neighbors.draw())
            replicas.apply(g, out=x)
