"""SGP: stochastic gradient push; push-sum gossip on directed graphs.

M. Assran, N. Loizou, N. Ballas and M. Rabbat, "Stochastic gradient push for distributed
deep learning", ICML 2019, Algorithm 1 (arXiv:1811.10792). Worker i holds a numerator
x_i and a weight w_i, initially 1. The mixing matrix P is column-stochastic, so each
worker decides how to split its own mass:

    g_i  =  gradient of F at z_i
    x_i  <-  x_i - lr g_i                     on the numerator
    x_i  <-  sum_j p_ij x_j,   w_i <- sum_j p_ij w_j
    z_i  <-  x_i / w_i

The weight is split and sent along with the numerator, so the graph may be irregular or
time-varying, or have a custom P. On the default graph, which the authors' runs also
use, all weights stay 1 and push-sum conserves the mean of the z_i. On other graphs it
conserves only the mean of the x_i, and the z_i converge to it. Momentum is local. The
hybrid schemes (AR/1P-SGP, 2P/1P-SGP) use AllReduce-SGD or another graph in the first
epochs, when the models differ most.

Traffic      one model and weight to each of the step's out-neighbors
Memory       five vectors (model, numerator, gradient, receive buffer, and a send
             buffer unless all shares are equal); more with several messages
Fixed point  sum_i g_i(z_i) = 0 on any static graph, and the models differ by O(lr);
             this does not hold without the weights
"""

from itertools import count

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.buffers import gradient_buffer
from dsgd_bench.algorithms.facts import (
    Bound,
    BoundInputs,
    Facts,
    Form,
    Setup,
    dissemination_time,
    to_neighbors,
)
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.gossip.push_sum import count_buffers, push_sum
from dsgd_bench.spec.ranges import GraphName, NonNegativeFloat


def models_sent(setup: Setup) -> float | tuple[float, float]:
    """Return the models sent per step, as a range if the first epochs differ."""
    later = to_neighbors(setup)
    if not setup.settings["early_epochs"]:
        return later
    early = setup.graphs.get("early_graph", setup.graphs["graph"]).messages_per_step()
    if setup.settings["early_all_reduce"]:
        early = 1.0
    return min(early, later), max(early, later)


def gpu_vectors(setup: Setup) -> int:
    """Return the vectors of a training loop: model, numerator and message buffers."""
    gradient = int(setup.settings["early_all_reduce"])
    return 2 + gradient + count_buffers(list(setup.graphs.values()))


def all_reduce_epochs(setup: Setup) -> float:
    """Return the epochs of AllReduce-SGD before the first push-sum step."""
    return float(setup.settings["early_all_reduce"] and setup.settings["early_epochs"])


def lower_bound(case: BoundInputs) -> Bound | None:
    """Return the bound for a gradient and a neighbor exchange; None for hybrids."""
    if case.setup.settings["early_epochs"]:
        return None
    return bounds.after_neighbors(case)


@algorithm(
    "sgp",
    Facts(
        display_name="SGP",
        forms=[Form("large-messages", "osgp"), Form("nodes")],
        paper="arXiv:1811.10792, Algorithm 1",
        traits={"synchronous", "push-sum", "mean-preserving"},
        vectors=5,
        pinned_vectors=lambda setup: gpu_vectors(setup) - 1,
        gpu_vectors=gpu_vectors,
        waits_for="neighbors",
        models_sent=models_sent,
        traffic="ring",
        bound=lower_bound,
        max_skew=dissemination_time,
        warm_up_epochs=all_reduce_epochs,
        weighted=lambda setup: setup.settings["weights"],
        claims={"slow-network"},
        elementwise=True,
        equal_weights=lambda setup: setup.settings["weights"],
        epoch_settings=("early_epochs",),
        sixteen_bit=True,
        rescuable=True,
    ),
)
def sgp(  # noqa: PLR0913 (every setting is an argument)
    z: Array,
    worker: Worker,
    *,
    graph: GraphName = "one-peer-exponential",
    early_graph: GraphName = "",
    early_all_reduce: bool = False,
    early_epochs: NonNegativeFloat = 0.0,
    weights: bool = True,
) -> Steps:
    """Yield this worker's model z, at which its next gradient is computed.

    Parameters
    ----------
    z : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`.
    early_graph : str
        Graph for the first epochs (2P/1P-SGP); by default `graph`.
    early_all_reduce : bool
        Whether the first epochs are AllReduce-SGD (AR/1P-SGP).
    early_epochs : float
        Number of epochs that use `early_graph` or `early_all_reduce`.
    weights : bool
        Whether z is de-biased as x / w. If false, z = x: an ablation that does not
        reach the true average on unbalanced graphs.
    """
    g = worker.fabric.zeros_like(z) if early_all_reduce else gradient_buffer(worker, z)
    main_topology = worker.graph(graph)
    early_topology = worker.graph(early_graph) if early_graph else main_topology
    with push_sum(
        worker.fabric,
        z,
        early_topology,
        main_topology,
        weights=weights,
        state=worker.state,
    ) as push:
        for k in count(worker.state.step):
            yield z
            worker.gradient(z, out=g)
            is_early = worker.epochs < early_epochs
            if is_early and early_all_reduce:
                worker.fabric.average(g)
                worker.update(push.x, g)
            else:
                worker.update(push.x, g)
                push.mix(early_topology if is_early else main_topology, k)
            push.debias()
