"""DSGT: D-PSGD with gradient tracking, which estimates the global mean gradient.

S. Pu and A. Nedic, "Distributed stochastic gradient tracking methods", Mathematical
Programming 187, 2021 (arXiv:1805.11454). Each worker keeps a gradient tracker y_i in
addition to its model. With the mixing matrix w_ij of a graph, every step computes

    y_i  <-  y_i + g_i(x_i) - previous g_i
    x_i  <-  sum_j w_ij (x_j - lr y_j)
    y_i  <-  sum_j w_ij y_j

The sum of all y_i always equals the sum of all g_i, so a worker is stationary where the
mean gradient, rather than its local gradient, is zero. The models therefore converge to
the optimum even on non-IID data. In D-PSGD they stay O(lr) apart and, if curvatures
differ, away from the optimum.

Traffic      two models to every neighbor in every step
Memory       four vectors (model, tracker, gradient, initial model), two more per
             neighbor
Fixed point  sum_i g_i(x) = 0, with the same x on all workers
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import (
    Bound,
    BoundInputs,
    Facts,
    dissemination_time,
    to_neighbors,
)
from dsgd_bench.arrays import Array, copy
from dsgd_bench.exchanges.gossip.mixer import create_mixer
from dsgd_bench.spec.ranges import GraphName


def lower_bound(case: BoundInputs) -> Bound:
    """Return the `dpsgd-atc` bound for two vectors: the model and the tracker."""
    seconds = (case.compute + 2 * bounds.gossip_seconds(case)).max()
    return Bound(seconds, f"t + 2·{bounds.degree_factor(case)}M/B")


@algorithm(
    "dsgt",
    Facts(
        display_name="DSGT",
        paper="arXiv:1805.11454",
        traits={"synchronous", "mean-preserving", "consensus", "undirected"},
        vectors=4,
        gpu_vectors=8,
        waits_for="neighbors",
        models_sent=lambda setup: 2 * to_neighbors(setup),
        traffic="neighbors",
        bound=lower_bound,
        max_skew=dissemination_time,
        changing_graphs=True,
        elementwise=True,
    ),
)
def dsgt(x: Array, worker: Worker, *, graph: GraphName = "ring") -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`; weights are Metropolis-Hastings.
    """
    size, topology, step = x.size, worker.graph(graph), worker.state.step
    xy = worker.state.keep("model and tracker", np.zeros_like(x, shape=2 * size))
    copy(x, xy[:size])
    g = worker.state.keep("last gradient", np.zeros_like(x))
    try:
        with create_mixer(worker.fabric, xy, topology, step=step) as mixer:
            while True:
                x_i, y_i = mixer.x[:size], mixer.x[size:]
                yield x_i
                with worker.updating:
                    y_i -= g
                worker.gradient(x_i, out=g)
                with worker.updating:
                    y_i += g
                worker.update(x_i, y_i)
                mixer.mix()
    finally:
        copy(xy[:size], x)
