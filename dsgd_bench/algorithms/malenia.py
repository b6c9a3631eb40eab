"""Malenia SGD: a server that waits for a gradient of every worker, and takes more.

A. Tyurin and P. Richtarik, "Optimal time complexities of parallel stochastic
optimization methods under a fixed computation model", NeurIPS 2023 (arXiv:2305.12387).
With B_i the gradients of worker i that were taken at the newest model x

    x  <-  x - lr (1/n) sum_i (1/B_i) sum_b g_ib(x)      once every B_i is 1 or more

So no gradient in a step is stale, and every worker counts alike, however fast it is:
what a fast one sends beside its first gradient makes its mean more exact.

The condition for an update, and the restart of all workers at each new model, follow
public simulation code for this method. Only emulated compute time and injected
slowdowns can be interrupted; real arithmetic runs to its end first.

Traffic      one model to the servers per gradient, and one from them per update
             (per gradient without `restart`)
Memory       three vectors at a worker (model, gradient, start); at a server one for
             every worker, and five
Fixed point  sum_i g_i(x) = 0: the optimum of the mean loss, for any shards and speeds
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.algorithms.gradient_table import GradientTable
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.parameter_server import Center
from dsgd_bench.exchanges.restarting_center import RestartingCenter
from dsgd_bench.spec.ranges import Servers


@algorithm(
    "malenia",
    Facts(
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
    x: Array, worker: Worker, *, servers: Servers = 1, restart: bool = True
) -> Steps:
    """Yield the model as this worker received it last.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on every rank. The algorithm owns it from now on.
    worker : Worker
        This rank's gradient, optimizer and fabric.
    servers : int
        Ranks, the last ones, that hold the model and compute no gradients.
    restart : bool
        Whether workers abandon their gradient when the model changes. If false, they
        complete it and the server drops it.
    """
    g = np.zeros_like(x)

    def answer(part: Array, gradient: Array, sender: int) -> Array:
        if center.delay:
            center.drop()
            return part
        table.add(gradient, sender)
        if table.full:
            worker.update(part, table.mean)
            table.clear()
        else:
            center.keep()
        return part

    center_type = RestartingCenter if restart else Center
    with center_type(worker.fabric, x, answer, servers, worker.state) as center:
        table = GradientTable(center.part, worker.workers, worker.state)
        if worker.serves:
            yield from center.serve()
            return
        while True:
            yield x
            if isinstance(center, RestartingCenter):
                center.step(worker.interruptible_gradient, x, g)
            else:
                worker.gradient(x, out=g)
                center.exchange(g, into=x)
