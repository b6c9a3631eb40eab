"""D-PSGD: gossip averaging with all neighbors, overlapped with the gradient.

X. Lian et al., "Can decentralized algorithms outperform centralized algorithms?",
NeurIPS 2017 (arXiv:1705.09056). With the mixing matrix w_ij of a graph, all workers
synchronously compute in every step

    x_i  <-  sum_j w_ij x_j  -  lr g_i(x_i)

The gradient is computed at the model that is being sent, so the exchange overlaps with
it, and a gradient reaches the neighbors one step later than in `dpsgd-atc`. Weight
decay is applied after the averaging; the global mean moves as if it came before.

Traffic      one model to every neighbor in every step
Memory       three vectors (model, gradient, initial model), one more per neighbor
Fixed point  sum_i g_i(x_i) = 0 for the mean of the models, which differ by O(lr)
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, dissemination_time, to_neighbors
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.gossip.mixer import create_mixer
from dsgd_bench.spec.ranges import GraphName


@algorithm(
    "dpsgd",
    Facts(
        display_name="D-PSGD",
        paper="arXiv:1705.09056",
        traits={"synchronous", "mean-preserving", "consensus", "undirected"},
        vectors=3,
        waits_for="neighbors",
        models_sent=to_neighbors,
        traffic="neighbors",
        bound=bounds.overlapped_neighbors,
        max_skew=dissemination_time,
        changing_graphs=True,
        overlapped_form_of="dpsgd-atc",
        claims={"absorbs-delays", "slow-network"},
        elementwise=True,
        sixteen_bit=True,
    ),
)
def dpsgd(x: Array, worker: Worker, *, graph: GraphName = "ring") -> Steps:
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
            with mixer.overlapped():
                worker.gradient(mixer.x, out=g)
            worker.update(mixer.x, g)
