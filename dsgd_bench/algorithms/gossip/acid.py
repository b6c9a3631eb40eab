"""A2CiD2: AD-PSGD with a continuous local momentum that accelerates consensus.

A. Nabli, E. Belilovsky and E. Oyallon, "A2CiD2: Accelerating asynchronous communication
in decentralized deep learning", NeurIPS 2023 (arXiv:2306.08289). Worker i keeps a
momentum variable y_i, initially x_i. D is the time since the worker's last event,
measured in gradients per worker:

    before any event, with c = (1 - exp(-2 kappa D)) / 2 and the old values
        x_i  <-  x_i + c (y_i - x_i);      y_i  <-  y_i + c (x_i - y_i)
    gradient computation
        g     =  gradient of F at the current x_i
    exchange with a uniformly random neighbor j, after mixing both to the same time
        d     =  x_i - x_j
        x_i  <-  x_i - d / 2;              y_i  <-  y_i - alpha d;     j with -d
    gradient step, after the exchange, on worker i only
        x_i  <-  x_i - lr g;               y_i  <-  y_i - lr g

`momentum_constants` computes kappa = 1 / (2 sqrt(chi1 chi2)) and alpha = sqrt(chi1 /
chi2) / 2. The method reduces to `adpsgd` with kappa = 0, and also on a complete graph,
where alpha is 1/2. It pays off on poorly connected graphs. It assumes equally fast
workers: if one is much faster than all others, alpha is too large for the rest of the
graph. If the optimizer has momentum, x_i and y_i take the same step, from a single
momentum buffer.

Traffic      two models in each direction per gradient. The initiator transfers both,
             including the partner's y, which a two-sided exchange would not need
Memory       seven vectors (replica, y, model copy, gradient, replica before the update,
             partner's y, final y)
Fixed point  same as `adpsgd`
"""

import math
from functools import lru_cache

import numpy as np

from dsgd_bench import graphs
from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, BoundInputs, Facts, OtherTraffic
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.pairwise.accelerated_replicas import AcceleratedReplicas
from dsgd_bench.graphs import Graph
from dsgd_bench.spec.ranges import GraphName, NonNegativeFloat


@lru_cache(maxsize=2)  # thousands of simulated workers request the same constants
def momentum_constants(graph: Graph) -> tuple[float, float]:
    """Return the paper's kappa and alpha, computed from the weighted graph Laplacian.

    Every worker starts one exchange per gradient, so an edge is used at the rate
    1/deg i + 1/deg j per unit of time. chi1 is 1 / (second smallest eigenvalue), chi2
    half the largest effective resistance of an edge.
    """
    if graph.size == 1:
        return 0.0, 0.5
    laplacian = np.zeros((graph.size, graph.size))
    for i, neighbors in enumerate(graph.neighbors):
        for j in neighbors:
            ends = np.ix_((i, j), (i, j))
            laplacian[ends] += np.array([[1, -1], [-1, 1]]) / len(neighbors)
    r = np.linalg.pinv(laplacian, hermitian=True)
    chi1 = 1 / float(np.linalg.eigvalsh(laplacian)[1])
    chi2 = 0.5 * max(
        float(r[i, i] + r[j, j] - 2 * r[i, j])
        for i, neighbors in enumerate(graph.neighbors)
        for j in neighbors
    )
    return 0.5 / math.sqrt(chi1 * chi2), 0.5 * math.sqrt(chi1 / chi2)


PAPER_TRAFFIC = OtherTraffic(
    1.0,
    "with one-sided RMA, the initiator of an exchange also transfers its partner's"
    " momentum variable, which a two-sided exchange does not need",
)


def lower_bound(case: BoundInputs) -> Bound:
    """Return the `adpsgd` bound for two vectors: the model and its momentum."""
    seconds = bounds.pairwise_step_time(case, 2, overlapped=False)
    return Bound(seconds, "max(t + 2M/B, 4M/B)")


@algorithm(
    "acid",
    Facts(
        display_name="A2CiD2",
        paper="arXiv:2306.08289",
        traits={"asynchronous", "mean-preserving", "consensus", "undirected"},
        vectors=7,
        waits_for="none",
        models_sent=2,
        traffic="pairs",
        staleness="gradients",
        bound=lower_bound,
        one_sided=True,
        in_turn=True,
        other_traffic=PAPER_TRAFFIC,
        elementwise=True,
    ),
)
def acid(
    x: Array,
    worker: Worker,
    *,
    graph: GraphName = "ring",
    kappa: NonNegativeFloat | None = None,
) -> Steps:
    """Yield the copy of this worker's model at which each gradient is computed.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer, random stream and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`.
    kappa : float, optional
        Mixing rate per gradient; by default it is computed from the graph.
    """
    g = np.zeros_like(x)
    neighbors = worker.neighbors(graph)
    default_kappa, alpha = momentum_constants(graphs.make(graph, worker.workers))
    with AcceleratedReplicas(
        worker.fabric,
        x,
        worker.update,
        worker.state,
        kappa=default_kappa if kappa is None else kappa,
        alpha=alpha,
    ) as replicas:
        replicas.connect(neighbors)
        while True:
            yield x
            worker.gradient(x, out=g)
            replicas.average_and_apply(neighbors.draw(), g, out=x)
