"""AD-PSGD, shared (our extension): one overlapped averaging serves both its workers.

Based on X. Lian, W. Zhang, C. Zhang and J. Liu, ICML 2018 (arXiv:1710.06952). Worker i,
with its next partner j, computes

    g         =  gradient of F at a copy of x_i     |  x_i, x_j <- (x_i + x_j) / 2,
                                                    |  unless another worker has begun
                                                    |  to average x_i since its update
    x_i      <-  x_i - lr g                   once both have finished

In the paper's Algorithm 1 every gradient starts an averaging, so a replica takes part
in two per step, and a step lasts at least two transfers of the model. Here it takes
part in at least one, which halves that bound. The published implementation gets the
same saving from passive workers (`adpsgd-bipartite`), but a passive worker that nobody
picks takes steps without any averaging.

An edge goes unused for as long as others always average both its workers first. On a
graph with a bottleneck, such as a path, the models can thus mix much more slowly.

Traffic      one model in each direction per averaging, both transferred by the
             initiator; one averaging per two gradients if the network is the limit,
             and at most one per gradient
Memory       three vectors (replica, model copy, gradient)
Fixed point  same as `adpsgd`
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.adpsgd import PAPER_TIMES
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.buffers import gradient_buffer
from dsgd_bench.algorithms.facts import Facts, Form
from dsgd_bench.algorithms.partners import PartnerChoice, choose_partners
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.fused_update import create_fused_update
from dsgd_bench.exchanges.pairwise.sharing_locks import SharingLocks
from dsgd_bench.exchanges.pairwise.staged_replicas import create_replicas
from dsgd_bench.spec.ranges import GraphName
from dsgd_bench.spec.search_space import SearchSpace


@algorithm(
    "adpsgd-shared",
    Facts(
        display_name="shared AD-PSGD",
        forms=[Form("nodes")],
        is_extension=True,
        form_of="adpsgd",
        paper="arXiv:1710.06952",
        traits={"asynchronous", "mean-preserving", "consensus", "undirected"},
        vectors=3,
        pinned_vectors=1.25,
        gpu_vectors=1,
        waits_for="none",
        models_sent=(0.0, 1.0),
        traffic="pairs",
        staleness="gradients",
        bound=bounds.shared_pair,
        one_sided=True,
        overlapped_form_of="adpsgd",
        paper_times=PAPER_TIMES,
        search_space=SearchSpace(starts=[{"partner": "uniform"}]),
        elementwise=True,
        sixteen_bit=True,
    ),
)
def adpsgd_shared(
    x: Array,
    worker: Worker,
    *,
    graph: GraphName = "complete",
    partner: PartnerChoice = "matching",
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
        `matching` follows a schedule of matchings, so that workers seldom wait for a
        busy partner. `uniform` draws a random neighbor, as in the paper.
    """
    g = gradient_buffer(worker, x)
    with (
        choose_partners(worker, graph, partner) as neighbors,
        create_replicas(worker.fabric, x, worker.update, worker.state) as replicas,
    ):
        replicas.use_locks(SharingLocks)
        replicas.fuse(create_fused_update(worker.fabric, worker.optimizer, x))
        replicas.connect(neighbors, overlapped=True)
        while True:
            yield x
            with replicas.sharing(neighbors.draw()):
                worker.gradient(x, out=g)
            replicas.apply(g, out=x)
