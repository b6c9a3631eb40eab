"""AD-PSGD, bipartite: the published scheme with active and passive workers.

X. Lian, W. Zhang, C. Zhang and J. Liu, ICML 2018 (arXiv:1710.06952). The rule could not
be checked against the paper's text. It follows the SGP authors' AD-PSGD
(facebookresearch/stochastic_gradient_push), but draws partners at random. Worker i runs
two threads that share a buffer D:

    training thread                          communication thread, in a loop
    y   =  copy of x_i, plus the last        x_i      <-  x_i + D;  D <- 0
           update if x_i still lacks it      only if i is active, with a random
    g   =  gradient of F at y                passive neighbor j:
    wait until D = 0;  D <- - lr g           x_i, x_j <-  (x_i + x_j) / 2

A passive worker starts no averaging, and applies its update between any two averagings
of others. If nobody picks it, it goes on without averaging. As in `adpsgd-waitfree`,
-lr g stands for the worker's `own_update`. The exchange here is one-sided.

The two sides are those of a bipartite graph, such as ``bipartite-exponential``, and
rank 0 is active. Any other graph is cut in two, and only the edges of the cut are used.

Traffic      one model in each direction per averaging, both transferred by the active
             worker; averagings per gradient vary
Memory       nine vectors, as in `adpsgd-waitfree`
Fixed point  same as `adpsgd`; on a slow network, passive workers have the higher rates
"""

from math import inf

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.adpsgd import PAPER_TIMES
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.algorithms.own_update import add_update, own_update
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.pairwise.wait_free_replicas import WaitFreeReplicas
from dsgd_bench.graphs.bipartition import passive_ranks
from dsgd_bench.spec.ranges import GraphName, Seconds


@algorithm(
    "adpsgd-bipartite",
    Facts(
        display_name="bipartite AD-PSGD",
        paper="arXiv:1710.06952",
        traits={"asynchronous", "mean-preserving", "consensus", "undirected"},
        vectors=9,
        waits_for="none",
        models_sent=(0.0, inf),
        traffic="pairs",
        staleness="gradients",
        bound=bounds.compute_only,
        one_sided=True,
        paper_times=PAPER_TIMES,
        free_running=True,
        elementwise=True,
    ),
)
def adpsgd_bipartite(
    x: Array,
    worker: Worker,
    *,
    graph: GraphName = "complete",
    interval: Seconds = 0.001,
) -> Steps:
    """Yield the copy of this worker's model at which the next gradient is computed.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer, random stream and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`. The paper uses `bipartite-exponential`.
    interval : float
        Seconds that an active worker's communication thread sleeps between two
        averagings. With 0 it averages continuously and needs a dedicated core.
    """
    g, update = np.zeros_like(x), np.zeros_like(x)
    neighbors, passive = worker.neighbors(graph), passive_ranks(worker.graph(graph))
    is_passive = worker.rank in passive
    with WaitFreeReplicas(
        worker.fabric, x, add_update, add_update, worker.state, accumulate=False
    ) as replicas:
        replicas.connect(neighbors, overlapped=True)

        def communicate() -> None:
            replicas.take_over()
            draws = iter(neighbors.draw, None)
            replicas.average_overlapped(next((j for j in draws if j in passive), None))
            worker.fabric.pause(interval)

        hand_over = replicas.hand_over_passively if is_passive else replicas.hand_over
        yield x
        with replicas.overlapped(None if is_passive else communicate):
            y = replicas.pull()
            while True:
                worker.gradient(y, out=g)
                own_update(worker, y, g, out=update)
                hand_over(update)
                y = replicas.pull()
                yield y
