"""D-PSGD, adapt-then-combine: take the gradient step, then average.

This is the most common implementation of D-PSGD (X. Lian et al., NeurIPS 2017,
arXiv:1705.09056). With the mixing matrix w_ij of a graph, all workers synchronously
compute in every step

    x_i  <-  x_i - lr g_i(x_i)
    x_i  <-  sum_j w_ij x_j

The averaged models include the new gradient, so the exchange cannot overlap with the
gradient and adds to the step time.

Traffic      one model to every neighbor in every step
Memory       three vectors (model, gradient, initial model), one more per neighbor
Fixed point  sum_i g_i(x_i) = 0; the consensus distance is smaller than in `dpsgd`
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, dissemination_time, to_neighbors
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.gossip.mixer import create_mixer
from dsgd_bench.spec.ranges import GraphName


@algorithm(
    "dpsgd-atc",
    Facts(
        display_name="adapt-then-combine D-PSGD",
        paper="arXiv:1705.09056, adapt-then-combine form",
        traits={"synchronous", "mean-preserving", "consensus", "undirected"},
        vectors=3,
        waits_for="neighbors",
        models_sent=to_neighbors,
        traffic="neighbors",
        bound=bounds.after_neighbors,
        max_skew=dissemination_time,
        changing_graphs=True,
        claims={"absorbs-delays"},
        elementwise=True,
        sixteen_bit=True,
    ),
)
def dpsgd_atc(x: Array, worker: Worker, *, graph: GraphName = "ring") -> Steps:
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
    g = np.zeros_like(x)
    topology, step = worker.graph(graph), worker.state.step
    with create_mixer(worker.fabric, x, topology, step=step) as mixer:
        while True:
            yield mixer.x
            worker.gradient(mixer.x, out=g)
            worker.update(mixer.x, g)
            mixer.mix()
