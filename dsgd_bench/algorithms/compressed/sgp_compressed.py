"""Quantized push-sum: SGP that sends compressed differences to its out-neighbors.

H. Taheri, A. Mokhtari, H. Hassani and R. Pedarsani, "Quantized decentralized stochastic
learning over directed graphs", ICML 2020 (arXiv:2002.09964). The rule could not be
checked against the paper's text or its authors' code, so the consensus step size gamma
and the order of gradient step and mixing may differ from the paper's. It agrees with
third-party code for CHOCO-SGD over push-sum (aparna-aketi/Low_Precision_DL). With the
numerators x_i and weights w_i of `sgp`, a codec C, and the receivers' estimate xh_j of
x_j, every step computes

    g_i    =  gradient of F at z_i
    x_i   <-  x_i - lr g_i
    q_i    =  C(x_i - xh_i)                 is sent to the out-neighbors, with w_i
    xh_i  <-  xh_i + q_i
    x_i   <-  x_i + gamma (sum_j p_ij xh_j - xh_i)
    w_i   <-  w_i + gamma (sum_j p_ij w_j - w_i)
    z_i   <-  x_i / w_i

A codec with a small error works with gamma = 1. As in `choco`, a smaller gamma allows
sparsifying codecs. `sign` is not offered because, even without gradients, the models
diverged on directed graphs for every gamma tested. The graph may be time-varying, as in
`sgp`; each step of its cycle then has a separate xh_i, because different workers
receive q_i. With `none` and gamma = 1 this is `sgp`.

Traffic      one compressed difference and a weight to each of the step's out-neighbors
Memory       five vectors (model, numerator, gradient, difference, initial model), two
             more per step of the graph's cycle, one compressed difference, and one more
             per in-neighbor
Fixed point  same as `sgp`; the consensus distance grows with the compression
"""

from typing import Literal

from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.compressed.choco import lower_bound, models_sent
from dsgd_bench.algorithms.facts import Facts, Setup, dissemination_time
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import SPARSE_CODECS
from dsgd_bench.exchanges.gossip.compressed_push_sum import CompressedPushSum
from dsgd_bench.spec.ranges import Fraction, GraphName
from dsgd_bench.spec.search_space import Log, SearchSpace

Codec = Literal["none", "bfloat16", "fp16", "topk", "stride"]


def default_gamma(codec: Codec, density: float, period: int) -> float:
    """Return a consensus step size gamma that converges; 1 for dense codecs.

    For `topk` it is half the default of `choco`, with which 16 ranks diverged on a
    directed graph. With `stride`, an element is pulled toward the sums of every step of
    the graph's cycle until it is sent again, so gamma is divided by the period.
    """
    return {"topk": density, "stride": density / period}.get(codec, 1.0)


def worker_vectors(setup: Setup) -> int:
    """Return a worker's vectors: five, plus two per step of the graph's cycle."""
    return 5 + 2 * setup.graphs["graph"].period


def search_space(setup: Setup) -> SearchSpace:
    """Return the settings to tune; a sparse codec adds its density and gamma."""
    if setup.settings["codec"] not in SPARSE_CODECS:
        return SearchSpace()
    return SearchSpace(
        {"density": Log(0.005, 0.5, maximum=1.0), "gamma": Log(0.02, 1.0, maximum=1.0)}
    )


@algorithm(
    "sgp-compressed",
    Facts(
        display_name="Quantized push-sum",
        paper="arXiv:2002.09964",
        traits={"synchronous", "push-sum", "mean-preserving"},
        vectors=worker_vectors,
        waits_for="neighbors",
        models_sent=models_sent,
        traffic="ring",
        bound=lower_bound,
        max_skew=dissemination_time,
        checked_with={"codec": "none"},
        search_space=search_space,
        elementwise=True,
    ),
)
def sgp_compressed(
    z: Array,
    worker: Worker,
    *,
    codec: Codec = "bfloat16",
    density: Fraction = 0.01,
    gamma: Fraction | None = None,
    graph: GraphName = "one-peer-exponential",
) -> Steps:
    """Yield this worker's model z, at which its next gradient is computed.

    Parameters
    ----------
    z : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    codec : str
        Compression method for the differences; see `allreduce_compressed`.
    density : float
        Fraction of the elements that the sparsifying codecs `topk` and `stride` send.
    gamma : float, optional
        Consensus step size for numerators and weights. The default is `density` for
        `topk`, `density` divided by the graph's period for `stride`, and 1 otherwise.
        Too large a value makes the models diverge.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`.
    """
    g, state = worker.fabric.zeros_like(z), worker.state
    topology = worker.graph(graph)
    step = default_gamma(codec, density, topology.period) if gamma is None else gamma
    with CompressedPushSum(worker.fabric, z, topology, codec, density, state) as push:
        while True:
            yield z
            worker.gradient(z, out=g)
            worker.update(push.x, g)
            push.mix(step)
