"""Ringmaster ASGD: a parameter server that drops gradients above a delay threshold.

A. Maranjyan, A. Tyurin and P. Richtarik, "Ringmaster ASGD: the first asynchronous SGD
with optimal time complexity", ICML 2025 (arXiv:2501.16168), in the variant that does
not stop gradient computations. The delay of a gradient is the number of updates since
its worker read the model. A gradient with a delay of R or more is dropped, and the
worker receives the current model in either case:

    x  <-  x - lr g_i        if the delay is below R
    x_i <- x

A straggler therefore cannot force a smaller learning rate. The theory sets
R = max(1, ceil(sigma^2 / eps)), which is unknown in practice. The default here is twice
the number of workers.

Traffic      one gradient to and one model from the servers per gradient
Memory       three vectors at a worker (model, gradient, initial model)
Fixed point  same as `asgd`; workers whose delay always reaches R contribute nothing
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.spec.ranges import PositiveInt, ServerCount
from dsgd_bench.spec.search_space import Log, SearchSpace


@algorithm(
    "ringmaster",
    Facts(
        display_name="Ringmaster ASGD",
        paper="arXiv:2501.16168",
        traits={"asynchronous", "mean-preserving", "center", "per-gradient-lr"},
        vectors=3,
        waits_for="servers",
        models_sent=1,
        traffic="server",
        staleness="versions",
        bound=bounds.after_server,
        checked_with={"limit": 10**9},
        search_space=lambda setup: SearchSpace(
            {"limit": Log(setup.workers, 4 * setup.workers)}
        ),
        elementwise=True,
        equal_weights=False,
        sixteen_bit=True,
    ),
)
def ringmaster(
    x: Array,
    worker: Worker,
    *,
    servers: ServerCount = 1,
    limit: PositiveInt | None = None,
) -> Steps:
    """Yield the model that this worker last received.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    servers : int
        Number of server ranks. They are the last ranks and compute no gradients. Each
        server uses the delay of its own model shard.
    limit : int, optional
        Delay threshold R, in updates; by default twice the number of workers.
    """
    g = np.zeros_like(x)
    threshold = limit or 2 * worker.workers

    def respond(shard: Array, gradient: Array, _sender: int) -> Array:
        if server.delay < threshold:
            worker.update(shard, gradient)
        else:
            server.drop()
        return shard

    with ParameterServer(worker.fabric, x, respond, servers, worker.state) as server:
        if worker.serves:
            yield from server.serve()
            return
        while True:
            yield x
            worker.gradient(x, out=g)
            server.exchange(g, into=x)
