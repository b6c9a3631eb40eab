"""CHOCO-SGD: D-PSGD that sends compressed model differences instead of models.

A. Koloskova, S. Stich and M. Jaggi, "Decentralized stochastic optimization and gossip
algorithms with compressed communication", ICML 2019 (arXiv:1902.00340). This is the
memory-efficient form in public code (epfml/powergossip), which keeps two vectors for
any number of neighbors. With a codec C, the mixing matrix w_ij of a graph, and the
neighbors' estimate xh_j of x_j, every step computes

    x_i   <-  x_i - lr g_i(x_i)
    q_i    =  C(x_i - xh_i)                        is sent to the neighbors
    xh_i  <-  xh_i + q_i,   s_i  <-  s_i + sum_j w_ij q_j
    x_i   <-  x_i + gamma (s_i - xh_i)

The compression error remains in the next difference, so it is not lost. The codecs are
the same as in `allreduce-compressed`. With `none` and gamma = 1 this is `dpsgd-atc`.

Traffic      one compressed difference to every neighbor in every step
Memory       six vectors (model, gradient, xh_i, s_i, difference, initial model), one
             compressed difference, and one more per neighbor
Fixed point  same as `dpsgd-atc`; the consensus distance grows as gamma decreases
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import (
    Bound,
    BoundInputs,
    Facts,
    Setup,
    dissemination_time,
    to_neighbors,
)
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import (
    SPARSE_CODECS,
    CodecName,
    codec_settings,
    compressed_fraction,
)
from dsgd_bench.exchanges.gossip.compressed_gossip import CompressedGossip
from dsgd_bench.spec.ranges import Fraction, GraphName
from dsgd_bench.spec.search_space import Log, SearchSpace


def default_gamma(codec: CodecName, density: float) -> float:
    """Return a consensus step size gamma that converges; 1 for dense codecs.

    With `stride`, an element is sent once in m steps but is pulled toward the same sum
    in each of them, so gamma = 1/m amounts to one averaging. With `topk`, gamma = 2 *
    `density` reached consensus for 8 ranks on a ring, a star and a complete graph,
    while 5 * `density` diverged on some of them.
    """
    return min(1.0, {"topk": 2 * density, "stride": density}.get(codec, 1.0))


def models_sent(setup: Setup) -> float | tuple[float, float]:
    """Return the models sent per step: one per neighbor, or a range if compressed."""
    models = to_neighbors(setup)
    return models if codec_settings(setup.settings)[0] == "none" else (0.0, 2 * models)


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound for a gradient followed by a compressed neighbor exchange."""
    settings = case.setup.settings
    ratio = compressed_fraction(*codec_settings(settings), case.dtype)
    seconds = (case.compute + ratio * bounds.gossip_seconds(case)).max()
    return Bound(seconds, f"t + {bounds.degree_factor(case)}c·M/B")


def search_space(setup: Setup) -> SearchSpace:
    """Return the settings to tune; a sparse codec adds its density and gamma."""
    if setup.settings["codec"] not in SPARSE_CODECS:
        return SearchSpace()
    return SearchSpace(
        {"density": Log(0.005, 0.5, maximum=1.0), "gamma": Log(0.02, 1.0, maximum=1.0)}
    )


@algorithm(
    "choco",
    Facts(
        display_name="CHOCO-SGD",
        paper="arXiv:1902.00340",
        traits={"synchronous", "mean-preserving", "consensus", "undirected"},
        vectors=6,
        waits_for="neighbors",
        models_sent=models_sent,
        traffic="neighbors",
        bound=lower_bound,
        max_skew=dissemination_time,
        checked_with={"codec": "none"},
        search_space=search_space,
        elementwise=True,
    ),
)
def choco(
    x: Array,
    worker: Worker,
    *,
    codec: CodecName = "bfloat16",
    density: Fraction = 0.01,
    gamma: Fraction | None = None,
    graph: GraphName = "ring",
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    codec : str
        Compression method for the differences; see `allreduce_compressed`.
    density : float
        Fraction of the elements that the sparsifying codecs `topk` and `stride` send.
    gamma : float, optional
        Consensus step size. The default is `density` for `stride`, twice `density` for
        `topk`, and 1 otherwise. Too large a value makes the models diverge.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`; weights are Metropolis-Hastings.
    """
    g, state, fabric = np.zeros_like(x), worker.state, worker.fabric
    weights = worker.graph(graph).weights_of(fabric.rank)
    step = default_gamma(codec, density) if gamma is None else gamma
    with CompressedGossip(fabric, x, weights, codec, density, state) as gossip:
        while True:
            yield x
            worker.gradient(x, out=g)
            worker.update(x, g)
            gossip.mix(x, step)
