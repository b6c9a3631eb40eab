"""AD-PSGD, overlapped: one pairwise averaging while each gradient is computed.

X. Lian, W. Zhang, C. Zhang and J. Liu, ICML 2018, Algorithm 1 (arXiv:1710.06952), with
the gradient and the averaging in parallel. Worker i, with a random neighbor j, computes

    g         =  gradient of F at a copy of x_i     |  x_i, x_j <- (x_i + x_j) / 2
    x_i      <-  x_i - lr g                   once both have finished

At most one averaging is started per gradient. An exchange that takes longer than the
gradient stalls the computation, and the trace records that time as waiting.

Traffic      one model in each direction per gradient, both transferred by the initiator
Memory       three vectors (replica, model copy, gradient)
Fixed point  same as `adpsgd`
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.adpsgd import PAPER_TIMES
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.algorithms.partners import PartnerChoice, choose_partners
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.pairwise.staged_replicas import create_replicas
from dsgd_bench.spec.ranges import GraphName
from dsgd_bench.spec.search_space import SearchSpace


@algorithm(
    "adpsgd-overlapped",
    Facts(
        display_name="overlapped AD-PSGD",
        paper="arXiv:1710.06952, Algorithm 1",
        traits={"asynchronous", "mean-preserving", "consensus", "undirected"},
        vectors=3,
        waits_for="none",
        models_sent=1,
        traffic="pairs",
        staleness="gradients",
        bound=bounds.overlapped_pair,
        one_sided=True,
        overlapped_form_of="adpsgd",
        paper_times=PAPER_TIMES,
        search_space=SearchSpace(starts=[{"partner": "matching"}]),
        elementwise=True,
        sixteen_bit=True,
    ),
)
def adpsgd_overlapped(
    x: Array,
    worker: Worker,
    *,
    graph: GraphName = "complete",
    partner: PartnerChoice = "uniform",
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
    partner : str
        `uniform` draws a random neighbor, as in the paper. `matching` follows a
        schedule of matchings, so that workers seldom wait for a busy partner.
    """
    g = np.zeros_like(x)
    with (
        choose_partners(worker, graph, partner) as neighbors,
        create_replicas(worker.fabric, x, worker.update, worker.state) as replicas,
    ):
        replicas.connect(neighbors, overlapped=True)
        while True:
            yield x
            with replicas.averaging(neighbors.draw()):
                worker.gradient(x, out=g)
            replicas.apply(g, out=x)
