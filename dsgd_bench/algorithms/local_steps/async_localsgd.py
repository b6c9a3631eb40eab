"""Asynchronous Local SGD: workers send a pseudo-gradient to a server every H steps.

B. Liu et al., "Asynchronous Local-SGD training for language modeling", 2024
(arXiv:2401.09135). The rule follows published code (utnslab/halos) with its default
c = 0. A worker takes H local steps from the model z that it last received, and sends
its pseudo-gradient d. The servers apply d on arrival, but apply the momentum only after
every N-th arrival (the delayed Nesterov update):

    x_i  <-  x_i - lr g_i(x_i)                       H times, by the study's optimizer
    d    =   z - x_i
    x    <-  x - a d / N                             at the servers, when d arrives
    m    <-  mu m + mean of the last N d             after every N-th
    x    <-  x - a mu m                              after every N-th
    z, x_i  <-  x

With N = 1, every arrival triggers a Nesterov step. The paper found that this converges
more slowly because the pseudo-gradients are stale. The paper also lets slow workers
take fewer local steps; here all take H. The inner optimizer's momentum stays local.

Traffic      one pseudo-gradient to and one model from the servers every H steps
Memory       four vectors at a worker (model, gradient, z, initial model), one more with
             inner momentum; five at a server
Fixed point  same as `asgd` if H = 1 or all curvatures are equal, otherwise biased by
             O(lr (H - 1))
"""

from itertools import count

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, one_per_period
from dsgd_bench.arrays import Array, SgdRule, axpy, copy
from dsgd_bench.arrays.updates import ScratchPair, update
from dsgd_bench.exchanges.servers.minibatch import MinibatchAccumulator
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.spec.ranges import (
    FractionBelowOne,
    PositiveFloat,
    PositiveInt,
    ServerCount,
)
from dsgd_bench.spec.search_space import Log, Momentum, SearchSpace


@algorithm(
    "async-localsgd",
    Facts(
        display_name="Asynchronous Local SGD",
        paper="arXiv:2401.09135",
        traits={"asynchronous", "center"},
        vectors=4,
        server_vectors=5,
        waits_for="servers",
        models_sent=one_per_period,
        traffic="server",
        staleness="versions",
        bound=bounds.after_server,
        local_steps=True,
        checked_with={"every": 1, "outer_lr": 1.0, "outer_momentum": 0.0},
        search_space=SearchSpace(
            {
                "every": Log(1, 64),
                "outer_lr": Log(0.2, 1.5),
                "outer_momentum": Momentum(scales="outer_lr"),
            },
            starts=[{"every": 4, "outer_momentum": 0.0}],
        ),
        elementwise=True,
        sixteen_bit=True,
    ),
)
def async_localsgd(  # noqa: PLR0913 (every setting is an argument)
    x: Array,
    worker: Worker,
    *,
    servers: ServerCount = 1,
    every: PositiveInt = 50,
    outer_lr: PositiveFloat = 0.7,
    outer_momentum: FractionBelowOne = 0.9,
    delay: PositiveInt | None = None,
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    servers : int
        Number of server ranks. They are the last ranks and compute no gradients.
    every : int
        Steps H between two exchanges with the servers.
    outer_lr : float
        Learning rate a of the servers' outer optimizer.
    outer_momentum : float
        Momentum mu of the servers' outer optimizer.
    delay : int, optional
        Number N of arrivals between two momentum updates; by default the number of
        workers.
    """
    g, z = (
        np.zeros_like(x),
        worker.state.keep("model received", x.copy(), portable=True),
    )
    n = delay or worker.workers
    momentum = SgdRule(outer_lr * outer_momentum, outer_momentum)
    scratch = ScratchPair.like(x)

    def respond(shard: Array, d: Array, _sender: int) -> Array:
        mean = pseudo_gradients.add(d)
        axpy(-outer_lr / n, d, shard, scratch.step)
        if mean is not None:
            update(shard, mean, m, momentum, scratch)
        return shard

    with ParameterServer(worker.fabric, x, respond, servers, worker.state) as server:
        pseudo_gradients = MinibatchAccumulator(server.part, n, worker.state)
        m = worker.state.keep(
            "outer velocity", np.zeros_like(server.part), portable=True
        )
        if worker.serves:
            yield from server.serve()
            return
        for k in count(worker.state.step + 1):
            yield x
            worker.gradient(x, out=g)
            worker.update(x, g)
            if k % every == 0:
                with worker.updating:
                    z -= x
                server.exchange(z, into=x)
                with worker.updating:
                    copy(x, z)
