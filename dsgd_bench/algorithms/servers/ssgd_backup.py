"""SSGD with backup workers: the servers wait for all but the b slowest of n workers.

J. Chen, X. Pan, R. Monga, S. Bengio and R. Jozefowicz, "Revisiting distributed
synchronous SGD", 2016 (arXiv:1604.00981). Every step computes

    x  <-  x - lr/(n - b) sum_i g_i(x)      over the first n - b gradients that arrive

and the workers that sent them receive x. The other b gradients are dropped, and their
workers immediately receive the current model. With b = 0 this is `ssgd`, except for the
summation order.

The rule was checked against the backup replicas of TensorFlow's
`SyncReplicasOptimizer`, not against the paper's text. There, a fast worker can take a
slow worker's token and contribute several gradients to a step; here it contributes at
most one.

Traffic      one gradient to and one model from the servers per gradient
Memory       three vectors at a worker (model, gradient, initial model), five at a
             server
Fixed point  the optimum for IID data; workers that are always among the last b
             contribute nothing
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.gated_server import GatedParameterServer
from dsgd_bench.exchanges.servers.minibatch import MinibatchAccumulator
from dsgd_bench.spec.ranges import NonNegativeInt, ServerCount
from dsgd_bench.spec.search_space import Linear, SearchSpace


@algorithm(
    "ssgd-backup",
    Facts(
        display_name="SSGD with backup workers",
        paper="arXiv:1604.00981",
        traits={"asynchronous", "center", "drops"},
        vectors=5,
        waits_for="most",
        models_sent=1,
        traffic="server",
        bound=bounds.after_server,
        search_space=lambda setup: SearchSpace(
            {"backups": Linear(0, max(1, setup.workers // 4), 0, setup.workers - 1)}
        ),
        elementwise=False,  # the order of arrival forms the rounds
        sixteen_bit=True,
    ),
)
def ssgd_backup(
    x: Array, worker: Worker, *, servers: ServerCount = 1, backups: NonNegativeInt = 1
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
        server uses the first gradients that it receives.
    backups : int
        Number b of backup workers. A step always waits for at least one worker.
    """
    g = np.zeros_like(x)

    def respond(_shard: Array, gradient: Array, _sender: int) -> Array:
        return minibatch.answer(server, gradient, worker)

    with GatedParameterServer(
        worker.fabric, x, respond, servers, worker.state
    ) as server:
        quorum = max(worker.workers - backups, 1)
        minibatch = MinibatchAccumulator(server.part, quorum, worker.state)
        if worker.serves:
            yield from server.serve()
            return
        while True:
            yield x
            worker.gradient(x, out=g)
            server.exchange(g, into=x)
