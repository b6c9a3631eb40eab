"""OSGP: overlap stochastic gradient push; messages overlap with up to tau gradients.

M. Assran, N. Loizou, N. Ballas and M. Rabbat, ICML 2019 (arXiv:1811.10792), implemented
with one-sided RMA. With the numerator x_i and weight w_i of `sgp`, step k of worker i
is

    g_i  =  gradient of F at z_i
    x_i  <-  x_i - lr g_i
    wait for the messages of step k - tau     if k mod tau = 0
    x_i  <-  x_i + x',   w_i <- w_i + w'      for every arrived message of a step < k
    z_i  <-  x_i / w_i
    start sending p_ji (x_i, w_i) to each out-neighbor j, and immediately set
    x_i  <-  p_ii x_i,   w_i <- p_ii w_i      both if k mod tau = 0

Adding before splitting is the order of the authors' `GossipDataParallel`; an outgoing
share then forwards the messages that have just arrived. With tau = 1, a message is
added exactly one step after it was sent, so the models do not depend on the network.
With `split_first`, the shares are split off before the wait, and every message is added
as soon as it arrives.

w_i is below 1 from the time a share leaves until another one arrives. The weights are
therefore needed even on regular graphs, unless tau = 1 and messages are added first.
With tau = 1, a message overlaps with one gradient. tau = 0 is SGP, with the same order
of operations. A worker that finishes receives the messages still in flight, so the
total push-sum mass is restored at the end of the run.

The messages of step k are sent once the messages of step k - tau have arrived. All
messages of a step are thus in flight together, and no two of them share a link.

With tau > 1 or `split_first`, a message that arrives early is added early, so the
result depends on the network. There is no barrier, and workers may be some steps apart.

With tau = 1, one peer per step and unclipped SGD, the update, the addition, the
de-biasing and the split are one pass over memory, unless a GPU sends 16 bits. With
another optimizer, a CPU that sends 16 bits does the last three in one pass.

Traffic      one model and weight to every out-neighbor in every max(tau, 1)-th step
Memory       model, numerator, gradient, a send buffer unless the step is one pass, and
             slots for the messages of four exchanges (two on a static graph); with
             tau = 0 or `split_first`, a receive buffer and two slots per in-neighbor
Fixed point  same as `sgp`: sum_i g_i(z_i) = 0 if messages arrive on schedule
"""

from itertools import count

import numpy as np

from dsgd_bench.algorithms import bounds, facts
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, BoundInputs, Facts, Form, Setup
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.fused_update import create_fused_update
from dsgd_bench.exchanges.gossip.overlapped_push_sum import OverlappedPushSum
from dsgd_bench.exchanges.gossip.scheduled_push_sum import (
    ScheduledPushSum,
    count_osgp_buffers,
)
from dsgd_bench.spec.ranges import GraphName, NonNegativeInt
from dsgd_bench.spec.search_space import Linear, SearchSpace


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound for an exchange overlapped with tau gradients; 0 gives SGP's."""
    tau = int(case.setup.settings["tau"])
    if tau == 0:
        return bounds.after_neighbors(case)
    seconds = max(case.compute.max(), bounds.gossip_seconds(case).max() / tau)
    divisor = "B" if tau == 1 else f"({tau}B)"
    return Bound(seconds, f"max(t, {bounds.degree_factor(case)}M/{divisor})")


def vectors(setup: Setup) -> int:
    """Return the vectors of a worker on the host, with its inbox."""
    is_scheduled = setup.settings["tau"] > 0 and not setup.settings["split_first"]
    buffers = count_osgp_buffers(setup.graphs["graph"], is_scheduled=is_scheduled)
    return 3 + sum(buffers) + (not is_scheduled)


def gpu_vectors(setup: Setup) -> int:
    """Return a loop's counted peak on a GPU; its inbox is in host memory."""
    return 5 + count_osgp_buffers(setup.graphs["graph"], is_scheduled=True)[0]


@algorithm(
    "osgp",
    Facts(
        display_name="OSGP",
        forms=[Form("nodes")],
        form_of="sgp",
        paper="arXiv:1811.10792",
        traits={"asynchronous", "push-sum"},
        vectors=vectors,
        pinned_vectors=lambda setup: vectors(setup) - 3,
        gpu_vectors=gpu_vectors,
        waits_for="neighbors, late",
        models_sent=lambda setup: (
            facts.to_neighbors(setup) / max(setup.settings["tau"], 1)
        ),
        traffic="put",
        staleness="steps",
        delay=lambda setup: setup.settings["tau"],
        bound=lower_bound,
        staleness_limits=lambda setup: (0.0, setup.settings["tau"]),
        max_skew=lambda setup: (
            facts.dissemination_time(setup) * (1 + setup.settings["tau"])
        ),
        weighted=lambda setup: setup.settings["weights"],
        former_settings={"biased": lambda biased: {"weights": not biased}},
        overlapped_form_of="sgp",
        claims={"absorbs-delays", "slow-network"},
        rule=2,
        earlier_rules={1: {"split_first": True}},
        search_space=SearchSpace({"tau": Linear(1, 5, 1)}),
        elementwise=True,
        equal_weights=lambda setup: setup.settings["weights"],
        sixteen_bit=True,
    ),
)
def osgp(
    z: Array,
    worker: Worker,
    *,
    graph: GraphName = "one-peer-exponential",
    tau: NonNegativeInt = 1,
    weights: bool = True,
    split_first: bool = False,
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
    tau : int
        Number of gradient steps after which the receiver blocks on a message.
    weights : bool
        Whether z is de-biased as x / w. If false, z = x, as in the paper's ablation.
    split_first : bool
        Whether shares are split off before arrived messages are added. It has no
        effect with tau = 0.
    """
    if split_first or not tau:
        yield from _split_then_add(z, worker, graph, tau, weights)
        return
    g, fabric, state = np.zeros_like(z), worker.fabric, worker.state
    topology = worker.graph(graph)
    fused = create_fused_update(fabric, worker.optimizer, z)
    with ScheduledPushSum(
        fabric, z, topology, tau=tau, weights=weights, state=state, fused=fused
    ) as push:
        for k in count(state.step):
            yield z
            worker.gradient(z, out=g)
            push.step(k, g, worker.update)


def _split_then_add(
    z: Array, worker: Worker, graph: str, tau: int, weights: bool
) -> Steps:
    """Yield the models of the form with `split_first`, or with tau = 0."""
    g, every, topology = np.zeros_like(z), max(tau, 1), worker.graph(graph)
    with OverlappedPushSum(
        worker.fabric, z, topology, tau=tau, weights=weights, state=worker.state
    ) as push:
        for k in count(worker.state.step):
            yield z
            worker.gradient(z, out=g)
            worker.update(push.x, g)
            if k % every == 0:
                push.send(k)
            if k >= tau and (k - tau) % every == 0:
                push.wait_for(k - tau)
            push.collect(k)
