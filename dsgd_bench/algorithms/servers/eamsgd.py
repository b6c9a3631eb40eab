"""EAMSGD: elastic averaging SGD with Nesterov momentum on each worker.

S. Zhang, A. Choromanska and Y. LeCun, NIPS 2015 (arXiv:1412.6651). It differs from
`easgd` in the local step of worker i, which has a velocity v_i:

    v_i  <-  mu v_i - lr g_i(x_i + mu v_i)
    x_i  <-  x_i + v_i - d

The momentum is a setting of the algorithm, because the gradient is computed at a
look-ahead point. The optimizer's momentum must be disabled.

Traffic      same as `easgd`
Memory       six vectors at a worker (model, look-ahead, velocity, gradient, d, initial
             model)
Fixed point  same as `easgd`
"""

from itertools import count

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, one_per_period
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.spec.ranges import (
    FractionBelowOne,
    NonNegativeFloat,
    PositiveInt,
    ServerCount,
)
from dsgd_bench.spec.search_space import Log, Momentum, SearchSpace


@algorithm(
    "eamsgd",
    Facts(
        display_name="EAMSGD",
        paper="arXiv:1412.6651",
        traits={"asynchronous", "center", "own-momentum"},
        vectors=6,
        waits_for="servers",
        models_sent=one_per_period,
        traffic="server",
        bound=bounds.overlapped_server,
        local_steps=True,
        checked_with={"beta": 0.0, "mu": 0.0},
        search_space=SearchSpace(
            {"mu": Momentum(scales="lr"), "every": Log(1, 16), "beta": Log(0.2, 4.0)}
        ),
        elementwise=True,
    ),
)
def eamsgd(
    x: Array,
    worker: Worker,
    *,
    servers: ServerCount = 1,
    every: PositiveInt = 1,
    beta: NonNegativeFloat = 0.9,
    mu: FractionBelowOne = 0.9,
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
    mu : float
        Momentum.
    """
    g, d = np.zeros_like(x), np.zeros_like(x)
    v = worker.state.keep("velocity of its own", np.zeros_like(x), portable=True)
    lookahead = np.zeros_like(x)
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
            with worker.updating:
                v *= mu
                np.add(x, v, out=lookahead)
            if k % every:
                worker.gradient(lookahead, out=g)
            else:
                with server.exchanging(x, into=d):
                    worker.gradient(lookahead, out=g)
            with worker.updating:
                worker.descend(lookahead, g)
                np.subtract(lookahead, x, out=v)
                np.copyto(x, lookahead)
                if k % every == 0:
                    x -= d
