"""SWIFT: wait-free gossip that averages with each neighbor's latest received model.

M. Bornstein, T. Rabbani, E. Wang, A. S. Bedi and F. Huang, "SWIFT: Rapid decentralized
federated learning via wait-free model communication", ICLR 2023 (arXiv:2210.14026),
Algorithm 1. Worker i never waits for other workers. Its step k is

    g    =  gradient of F at x_i
    send x_i to the neighbors                 without waiting
    x_i  <-  w_ii x_i + sum_j w_ij x_j        every C_s-th step, with the latest x_j
    x_i  <-  x_i - lr g

Until a model from j arrives, x_j is j's initial model. A single step is not doubly
stochastic, so the mean model is not conserved.

This is the order of the authors' training loop (marcobornstein/SWIFT). With
`send_first` the model is sent before the gradient, the order in which their README
lists the steps; in lock step that is the paper form of D-PSGD. The order changes the
effective learning rate. On a ring of workers that are not in lock step, a neighbor's
model is about half a step behind by default, and half a step ahead with `send_first`:
the mean model moves by about 0.75 lr and 1.5 lr per round.

The paper chooses the weights by Communication Coefficient Selection (CCS). It takes
each worker's fraction p_i of all steps as given and requires p_i w_ij = p_j w_ji, so
that the expected mixing matrix is symmetric and doubly stochastic. It assigns weights
in order of decreasing degree, starting with 1 / (degree + 1). This implementation
assumes equal p_i, because speeds are not known in advance, and uses Metropolis-Hastings
weights. They equal the paper's on regular graphs; on other graphs they are a different
solution of the same condition.

A model is sent in every step unless the previous one is still in flight. Otherwise,
sends would queue up without bound on a network that is slower than the gradients.

Traffic      one model to every neighbor per gradient
Memory       four vectors (model, gradient, send buffer, copy of a neighbor's model) and
             three slots per neighbor
Fixed point  near the optimum, biased toward the fast workers' shards; the consensus
             distance is proportional to lr
"""

from itertools import count

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, to_neighbors
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.gossip.latest_mailbox import LatestMailbox
from dsgd_bench.spec.ranges import GraphName, PositiveInt
from dsgd_bench.spec.search_space import Log, SearchSpace


@algorithm(
    "swift",
    Facts(
        display_name="SWIFT",
        paper="arXiv:2210.14026, Algorithm 1",
        traits={"asynchronous", "undirected"},
        vectors=10,
        waits_for="none",
        models_sent=lambda setup: (0.0, to_neighbors(setup)),
        traffic="put",
        staleness="steps",
        bound=bounds.compute_only,
        loses_messages=True,
        needs_every_worker=True,
        rule=2,
        earlier_rules={1: {"send_first": True}},
        search_space=SearchSpace({"every": Log(1, 16)}),
        elementwise=True,
    ),
)
def swift(
    x: Array,
    worker: Worker,
    *,
    graph: GraphName = "ring",
    every: PositiveInt = 1,
    send_first: bool = False,
) -> Steps:
    """Yield this worker's model, at which its next gradient is computed.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`.
    every : int
        Steps from one averaging to the next (the paper's C_s).
    send_first : bool
        Whether the model is sent before the gradient instead of after it.
    """
    g = np.zeros_like(x)
    topology = worker.graph(graph)
    neighbors = topology.neighbors[worker.rank]
    weights = topology.weights_of(worker.rank)
    with LatestMailbox(
        worker.fabric, x, neighbors, neighbors, state=worker.state
    ) as mailbox:
        for k in count(worker.state.step):
            yield x
            if send_first:
                mailbox.broadcast(x, k)
            worker.gradient(x, out=g)
            if not send_first:
                mailbox.broadcast(x, k)
            if (k + 1) % every == 0:
                mailbox.mix(x, weights, k)
            worker.update(x, g)
