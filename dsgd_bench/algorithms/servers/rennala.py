"""Rennala SGD: the server collects S fresh gradients per step, from any workers.

A. Tyurin and P. Richtarik, "Optimal time complexities of parallel stochastic
optimization methods under a fixed computation model", NeurIPS 2023 (arXiv:2305.12387).
A gradient is accepted only if it was computed at the current model. A fast worker may
contribute several:

    s  <-  s + g_i          if g_i was computed at x; otherwise it is dropped
    x  <-  x - lr s / S,    s <- 0,          once s holds S gradients

No stale gradient is applied, and the server waits for no particular worker. After each
update all workers restart at the new model, as in public simulation code for this
method. Only emulated compute time and injected slowdowns can be interrupted; real
computation runs to completion first. The mini-batch of an abandoned gradient is used
again, and counts toward no budget. Abandoned time counts as waiting. With measured
gradients an update can thus take two gradient times, which the simulator does not
predict; on equally fast workers, `ssgd` computes the same update without this overhead.

Traffic      one model to the servers per gradient, and one from them per update
             (per gradient without `restart`)
Memory       three vectors at a worker (model, gradient, initial model), two at a server
Fixed point  same as `asgd`: the optimum for IID data
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.minibatch import MinibatchAccumulator
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.exchanges.servers.restarting_server import RestartingParameterServer
from dsgd_bench.spec.ranges import PositiveInt, ServerCount
from dsgd_bench.spec.search_space import Log, SearchSpace


@algorithm(
    "rennala",
    Facts(
        display_name="Rennala SGD",
        paper="arXiv:2305.12387",
        traits={"asynchronous", "center", "drops", "restarts"},
        vectors=3,
        waits_for="servers",
        models_sent=1,
        traffic="server",
        bound=bounds.restarting_server,
        rule=2,
        earlier_rules={1: {"restart": False}},
        search_space=lambda setup: SearchSpace(
            {"batch": Log(max(1, setup.workers // 4), 4 * setup.workers)}
        ),
    ),
)
def rennala(
    x: Array,
    worker: Worker,
    *,
    servers: ServerCount = 1,
    batch: PositiveInt | None = None,
    restart: bool = True,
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
    batch : int, optional
        Number S of gradients per step; by default the number of workers.
    restart : bool
        Whether workers abandon their gradient when the model changes. If false, they
        complete it and the server drops it.
    """
    g = np.zeros_like(x)

    def respond(_shard: Array, gradient: Array, _sender: int) -> Array:
        return minibatch.answer(server, gradient, worker)

    server_type = RestartingParameterServer if restart else ParameterServer
    with server_type(worker.fabric, x, respond, servers, worker.state) as server:
        minibatch = MinibatchAccumulator(
            server.part, batch or worker.workers, worker.state
        )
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
