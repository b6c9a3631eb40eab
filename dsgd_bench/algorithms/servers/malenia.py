"""Malenia SGD: the server collects at least one fresh gradient from every worker.

A. Tyurin and P. Richtarik, "Optimal time complexities of parallel stochastic
optimization methods under a fixed computation model", NeurIPS 2023 (arXiv:2305.12387).
Let B_i be the number of gradients that worker i has computed at the current model x:

    x  <-  x - lr (1/n) sum_i (1/B_i) sum_b g_ib(x)      once every B_i is 1 or more

No stale gradient is applied, and all workers have equal weight regardless of speed. The
additional gradients of a fast worker reduce the variance of its mean.

The condition for an update, and the restart of all workers at each new model, follow
public simulation code for this method. Only emulated compute time and injected
slowdowns can be interrupted; real computation runs to completion first.

Traffic      one model to the servers per gradient, and one from them per update
             (per gradient without `restart`)
Memory       three vectors at a worker (model, gradient, initial model); five at a
             server, plus one per worker
Fixed point  sum_i g_i(x) = 0: the optimum of the mean loss, for any shards and speeds
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.gradient_table import GradientTable
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.exchanges.servers.restarting_server import RestartingParameterServer
from dsgd_bench.spec.ranges import ServerCount


@algorithm(
    "malenia",
    Facts(
        display_name="Malenia SGD",
        paper="arXiv:2305.12387",
        traits={"asynchronous", "center", "drops", "restarts"},
        vectors=3,
        server_vectors=lambda setup: 5 + setup.workers,
        waits_for="servers",
        models_sent=1,
        traffic="server",
        bound=bounds.restarting_server,
        rule=2,
        earlier_rules={1: {"restart": False}},
    ),
)
def malenia(
    x: Array, worker: Worker, *, servers: ServerCount = 1, restart: bool = True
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
    restart : bool
        Whether workers abandon their gradient when the model changes. If false, they
        complete it and the server drops it.
    """
    g = np.zeros_like(x)

    def respond(shard: Array, gradient: Array, sender: int) -> Array:
        if server.delay:
            server.drop()
            return shard
        table.add(gradient, sender)
        if table.full:
            worker.update(shard, table.mean)
            table.clear()
        else:
            server.keep()
        return shard

    server_type = RestartingParameterServer if restart else ParameterServer
    with server_type(worker.fabric, x, respond, servers, worker.state) as server:
        table = GradientTable(server.part, worker.workers, worker.state)
        if worker.serves:
            yield from server.serve()
            return
        while True:
            yield x
            if isinstance(server, RestartingParameterServer):
                server.step(worker.interruptible_gradient, x, g)
            else:
                worker.gradient(x, out=g)
                server.exchange(g, into=x)
