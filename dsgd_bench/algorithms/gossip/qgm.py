"""QGM: D-PSGD with quasi-global momentum, estimated from successive models.

T. Lin, S. P. Karimireddy, S. Stich and M. Jaggi, "Quasi-global momentum: accelerating
decentralized deep learning on heterogeneous data", ICML 2021, Algorithm 1
(arXiv:2102.04761). With momentum mu and the mixing matrix w_ij of a graph, every step
computes

    x'_i  =   x_i - lr (g_i(x_i) + mu m_i)
    x_i  <-   sum_j w_ij x'_j
    m_i  <-   mu m_i + (1 - mu) (x_i before - x_i after) / lr

Momentum built from local gradients pulls each worker toward its own shard's optimum,
whereas the change of a model over one step includes all neighbors' gradients. Like any
momentum, it eventually scales lr by 1 / (1 - mu), but only after 1 / (1 - mu)^2 steps,
which is 100 for the default mu.

With `nesterov` the first line is

    x'_i  =   x_i - lr (g_i + mu (g_i + mu m_i))

with weight decay included in g_i. The example runs of the authors' code
(epfml/quasi-global-momentum) use this form.

Traffic      one model to every neighbor in every step
Memory       five vectors (model, gradient, momentum, previous model, initial model),
             one more per neighbor
Fixed point  same as `dpsgd-atc`
"""

from math import inf

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, dissemination_time, to_neighbors
from dsgd_bench.arrays import Array, Scratch, axpy, copy
from dsgd_bench.exchanges.gossip.mixer import create_mixer
from dsgd_bench.spec.ranges import FractionBelowOne, GraphName
from dsgd_bench.spec.search_space import Momentum, SearchSpace


@algorithm(
    "qgm",
    Facts(
        display_name="QGM",
        paper="arXiv:2102.04761, Algorithm 1",
        traits={"synchronous", "undirected", "own-momentum"},
        vectors=5,
        waits_for="neighbors",
        models_sent=to_neighbors,
        traffic="neighbors",
        bound=bounds.after_neighbors,
        max_skew=dissemination_time,
        changing_graphs=True,
        checked_with={"mu": 0.0},
        search_space=SearchSpace({"mu": Momentum()}),
        elementwise=True,
    ),
)
def qgm(
    x: Array,
    worker: Worker,
    *,
    graph: GraphName = "ring",
    mu: FractionBelowOne = 0.9,
    nesterov: bool = False,
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`; weights are Metropolis-Hastings.
    mu : float
        Momentum; 0 is D-PSGD, adapt-then-combine.
    nesterov : bool
        Whether to use Nesterov instead of heavy-ball momentum.
    """
    g, x_before, scratch = np.zeros_like(x), np.zeros_like(x), Scratch(x)
    m = worker.state.keep("momentum", np.zeros_like(x), portable=True)
    topology, step = worker.graph(graph), worker.state.step
    with create_mixer(worker.fabric, x, topology, step=step) as mixer:
        while True:
            yield mixer.x
            worker.gradient(mixer.x, out=g)
            with worker.updating:
                copy(mixer.x, x_before)
                axpy(mu**2 / (1 + mu) if nesterov else mu, m, g, scratch)
            if nesterov:
                worker.descend(mixer.x, g, scale=1 + mu)
            else:
                worker.update(mixer.x, g)
            mixer.mix()
            with worker.updating:
                x_before -= mixer.x
                m *= mu
                # a schedule may end at lr = 0; the change is then only from averaging
                for part, lr in worker.learning_rates:
                    axpy((1 - mu) / (lr or inf), x_before[part], m[part], scratch)
