"""AD-PSGD, inline: a gradient, an atomic pairwise averaging, then the update.

X. Lian, W. Zhang, C. Zhang and J. Liu, "Asynchronous decentralized parallel stochastic
gradient descent", ICML 2018, Algorithm 1 (arXiv:1710.06952). Each worker i repeats the
following at its own pace, with a uniformly random neighbor j in the graph:

    g         =  gradient of F at the current x_i
    x_i, x_j <-  (x_i + x_j) / 2              atomic on both workers
    x_i      <-  x_i - lr g                   after averaging, on worker i only

Gradient and averaging run sequentially, so communication time is not hidden.
`adpsgd-overlapped` overlaps them, `adpsgd-shared` also halves the number of averagings,
and `adpsgd-bipartite` is the published implementation. The exchange uses one-sided RMA
and does not involve the partner. It is deadlock-free on any graph, whereas the paper's
two-sided exchange needs a bipartite graph.

With ``partner = "matching"``, j comes from a schedule of matchings instead. This is not
in the paper; see `dsgd_bench.exchanges.pairwise.matching_schedule`.

Traffic      one model in each direction per gradient, both transferred by the initiator
Memory       three vectors (replica, model copy, gradient)
Fixed point  sum_i r_i g_i(x_i) = 0, with r_i the gradients per second of worker i: the
             optimum for IID data, otherwise biased toward the fast workers' shards
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.buffers import gradient_buffer
from dsgd_bench.algorithms.facts import Facts, Form, PaperTimes
from dsgd_bench.algorithms.partners import PartnerChoice, choose_partners
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.pairwise.staged_replicas import create_replicas
from dsgd_bench.spec.ranges import GraphName
from dsgd_bench.spec.search_space import SearchSpace

PAPER_TIMES = PaperTimes("adpsgd", {1.0: 1.22, 2.0: 1.28, 10.0: 1.33, 100.0: 1.33})


@algorithm(
    "adpsgd",
    Facts(
        display_name="AD-PSGD",
        forms=[Form("large-messages", "adpsgd-shared"), Form("nodes")],
        paper="arXiv:1710.06952, Algorithm 1",
        traits={"asynchronous", "mean-preserving", "consensus", "undirected"},
        vectors=3,
        pinned_vectors=1.25,
        gpu_vectors=1,
        waits_for="none",
        models_sent=1,
        traffic="pairs",
        staleness="gradients",
        bound=bounds.after_pair,
        one_sided=True,
        in_turn=True,
        paper_times=PAPER_TIMES,
        search_space=SearchSpace(starts=[{"partner": "matching"}]),
        elementwise=True,
        sixteen_bit=True,
        rescuable=True,
    ),
)
def adpsgd(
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
    g = gradient_buffer(worker, x)
    with (
        choose_partners(worker, graph, partner) as neighbors,
        create_replicas(worker.fabric, x, worker.update, worker.state) as replicas,
    ):
        replicas.connect(neighbors)
        while True:
            yield x
            worker.gradient(x, out=g)
            replicas.average_and_apply(neighbors.draw(), g, out=x)
