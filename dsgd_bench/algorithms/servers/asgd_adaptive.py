"""Delay-adaptive ASGD: the server reduces the step size for stale gradients.

K. Mishchenko, F. Bach, M. Even and B. Woodworth, "Asynchronous SGD beats minibatch SGD
under arbitrary delays", NeurIPS 2022 (arXiv:2206.07638). With n workers and a delay of
tau updates since the worker read the model, the server computes

    x  <-  x - lr a n / max(a n, tau) g_i

where a = 1 in the authors' code. No gradient is dropped, and a very stale gradient
cannot destabilize the model.

Traffic      one gradient to and one model from the servers per gradient
Memory       three vectors at a worker (model, gradient, initial model)
Fixed point  same as `asgd`, with a stronger bias toward the fast workers' shards
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.spec.ranges import RatioAtLeastOne, ServerCount
from dsgd_bench.spec.search_space import Log, SearchSpace


@algorithm(
    "asgd-adaptive",
    Facts(
        display_name="Delay-adaptive ASGD",
        paper="arXiv:2206.07638",
        traits={"asynchronous", "mean-preserving", "center", "per-gradient-lr"},
        vectors=3,
        waits_for="servers",
        models_sent=1,
        traffic="server",
        staleness="versions",
        bound=bounds.after_server,
        checked_with={"allowed": 1e9},
        search_space=SearchSpace({"allowed": Log(1.0, 8.0, minimum=1.0)}),
        elementwise=True,
        equal_weights=False,
        sixteen_bit=True,
    ),
)
def asgd_adaptive(
    x: Array,
    worker: Worker,
    *,
    servers: ServerCount = 1,
    allowed: RatioAtLeastOne = 1.0,
) -> Steps:
    """Yield the model that this worker last received.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    servers : int
        Number of server ranks. They are the last ranks and compute no gradients.
    allowed : float
        a: gradients with a delay of up to a times the number of workers are not scaled.
    """
    threshold = allowed * worker.workers
    g = np.zeros_like(x)

    def respond(shard: Array, gradient: Array, _sender: int) -> Array:
        gradient *= threshold / max(threshold, server.delay)
        worker.update(shard, gradient)
        return shard

    with ParameterServer(worker.fabric, x, respond, servers, worker.state) as server:
        if worker.serves:
            yield from server.serve()
            return
        while True:
            yield x
            worker.gradient(x, out=g)
            server.exchange(g, into=x)
