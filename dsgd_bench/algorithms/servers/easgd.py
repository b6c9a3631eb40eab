"""EASGD: elastic averaging SGD; an elastic force links workers to a center variable.

S. Zhang, A. Choromanska and Y. LeCun, "Deep learning with elastic averaging SGD", NIPS
2015 (arXiv:1412.6651). With n workers, the center variable c and alpha = beta / n, the
updates for worker i are

    d    <-  alpha (x_i - c);   c <- c + d     every H-th step, at the servers
    x_i  <-  x_i - lr g_i(x_i) - d             d = 0 in the other steps

The server that holds c computes the elastic difference d from the x_i it received. The
same d updates both c and x_i, so it conserves their sum for any arrival order. The
gradient at x_i is computed while the exchange is in flight.

Traffic      one model to and one difference from the servers every H steps
Memory       four vectors at a worker (model, gradient, difference, initial model)
Fixed point  c = x_i = the optimum up to O(lr) for equally fast workers; otherwise
             biased toward the fast workers' shards
"""

from itertools import count

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, one_per_period
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.spec.ranges import NonNegativeFloat, PositiveInt, ServerCount
from dsgd_bench.spec.search_space import Log, SearchSpace


@algorithm(
    "easgd",
    Facts(
        display_name="EASGD",
        paper="arXiv:1412.6651",
        traits={"asynchronous", "center"},
        vectors=4,
        waits_for="servers",
        models_sent=one_per_period,
        traffic="server",
        bound=bounds.overlapped_server,
        local_steps=True,
        checked_with={"beta": 0.0},
        search_space=SearchSpace({"every": Log(1, 16), "beta": Log(0.2, 4.0)}),
        elementwise=True,
    ),
)
def easgd(
    x: Array,
    worker: Worker,
    *,
    servers: ServerCount = 1,
    every: PositiveInt = 1,
    beta: NonNegativeFloat = 0.9,
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    servers : int
        Number of server ranks (the last ranks), which hold the center variable.
    every : int
        Steps H between two exchanges with the center.
    beta : float
        Strength of the elastic force: the moving rate alpha is `beta` / n.
    """
    g, d = np.zeros_like(x), np.zeros_like(x)
    alpha = beta / worker.workers

    def respond(c: Array, model: Array, _sender: int) -> Array:
        model -= c
        model *= alpha
        c += model
        return model

    with ParameterServer(worker.fabric, x, respond, servers, worker.state) as server:
        if worker.serves:
            yield from server.serve()
            return
        for k in count(worker.state.step):
            yield x
            if k % every:
                worker.gradient(x, out=g)
                worker.update(x, g)
            else:
                with server.exchanging(x, into=d):
                    worker.gradient(x, out=g)
                with worker.updating:
                    worker.update(x, g)
                    x -= d
