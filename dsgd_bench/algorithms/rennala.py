"""Rennala SGD: a server that waits for S gradients of the same model, from any worker.

A. Tyurin and P. Richtarik, "Optimal time complexities of parallel stochastic
optimization methods under a fixed computation model", NeurIPS 2023 (arXiv:2305.12387).
A gradient counts if it was taken at the newest model, by any worker, and a fast one may
send several:

    s  <-  s + g_i          if g_i was taken at x, else it is dropped
    x  <-  x - lr s / S,    s <- 0,          once S of them are in s

So no gradient in a step is stale, and no worker is waited for. After each update all
workers restart at the new model, as in public simulation code for this method. Only
emulated compute time and injected slowdowns can be interrupted; real arithmetic runs to
its end first.

Traffic      one model to the servers per gradient, and one from them per update
             (per gradient without `restart`)
Memory       three vectors at a worker (model, gradient, start), two at a server
Fixed point  as `asgd`: the optimum if all sample the same data
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.algorithms.minibatch import Minibatch
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.parameter_server import Center
from dsgd_bench.exchanges.restarting_center import RestartingCenter
from dsgd_bench.spec.ranges import Count, Servers


@algorithm(
    "rennala",
    Facts(
        paper="arXiv:2305.12387",
        traits={"asynchronous", "center", "drops", "restarts"},
        vectors=3,
        waits_for="servers",
        models_sent=1,
        traffic="server",
        bound=bounds.restarting_server,
        rule=2,
        earlier_rules={1: {"restart": False}},
    ),
)
def rennala(
    x: Array,
    worker: Worker,
    *,
    servers: Servers = 1,
    batch: Count | None = None,
    restart: bool = True,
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
    batch : int, optional
        S: gradients of a step; by default as many as there are workers.
    restart : bool
        Whether workers abandon their gradient when the model changes. If false, they
        complete it and the server drops it.
    """
    g = np.zeros_like(x)

    def answer(_part: Array, gradient: Array, _sender: int) -> Array:
        return minibatch.answer(center, gradient, worker)

    center_type = RestartingCenter if restart else Center
    with center_type(worker.fabric, x, answer, servers, worker.state) as center:
        minibatch = Minibatch(center.part, batch or worker.workers, worker.state)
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
