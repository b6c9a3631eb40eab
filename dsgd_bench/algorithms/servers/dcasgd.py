"""DC-ASGD: ASGD with delay compensation of every gradient at the server.

S. Zheng et al., ICML 2017 (arXiv:1609.08326). The server keeps a backup b_i of the
model that it last sent to worker i. When that worker's gradient g arrives, the server
computes

    g    <-  g + lambda g * g * (x - b_i)       elementwise
    x    <-  x - eta g;    b_i <- x;    x is sent to i

lambda is either constant (DC-ASGD-c) or lambda_0 / sqrt(M), where M is a running mean
of g * g (DC-ASGD-a). As in `asgd`, eta = lr / n. With lambda = 0 this is `asgd`.

Traffic      one gradient to and one model from the servers per gradient
Memory       three vectors at a worker, n + 4 at a server, one more if adaptive
Fixed point  same as `asgd`
"""

from typing import Literal

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, Setup
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.delay_compensation import DelayCompensation
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.spec.ranges import FractionBelowOne, NonNegativeFloat, ServerCount
from dsgd_bench.spec.search_space import Log, SearchSpace


def server_vectors(setup: Setup) -> int:
    """Return a server's vectors: four, a backup per worker, and M if adaptive."""
    return 4 + setup.workers + int(setup.settings["variant"] == "adaptive")


@algorithm(
    "dcasgd",
    Facts(
        display_name="DC-ASGD",
        paper="arXiv:1609.08326",
        traits={"asynchronous", "center", "per-gradient-lr"},
        vectors=3,
        server_vectors=server_vectors,
        waits_for="servers",
        models_sent=1,
        traffic="server",
        staleness="versions",
        bound=bounds.after_server,
        checked_with={"strength": 0.0},
        search_space=SearchSpace(
            {"strength": Log(0.01, 8.0)}, starts=[{"strength": 0.05}]
        ),
        elementwise=True,
        sixteen_bit=True,
    ),
)
def dcasgd(
    x: Array,
    worker: Worker,
    *,
    servers: ServerCount = 1,
    variant: Literal["constant", "adaptive"] = "adaptive",
    strength: NonNegativeFloat = 2.0,
    memory: FractionBelowOne = 0.95,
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
    variant : str
        ``"constant"`` (DC-ASGD-c) or ``"adaptive"`` (DC-ASGD-a).
    strength : float
        lambda of DC-ASGD-c (0.04 in the paper) or lambda_0 of DC-ASGD-a (2).
    memory : float
        Decay rate m of the running mean square: 0.95 for CIFAR-10, 0 for ImageNet.
    """
    g = np.zeros_like(x)

    def respond(shard: Array, gradient: Array, sender: int) -> Array:
        compensate(gradient, shard, backups[sender])
        worker.update(shard, gradient)
        backup: Array = backups[sender]
        np.copyto(backup, shard)
        return backup

    with ParameterServer(worker.fabric, x, respond, servers, worker.state) as server:
        compensate = DelayCompensation(
            server.part, variant, strength, memory, worker.state
        )
        backups = worker.state.keep("sent", np.tile(server.part, (worker.workers, 1)))
        if worker.serves:
            yield from server.serve()
            return
        while True:
            yield x
            worker.gradient(x, out=g)
            server.exchange(g, into=x)
