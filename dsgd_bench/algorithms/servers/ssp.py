"""SSP, stale synchronous parallel: no worker is more than s steps ahead of another.

Q. Ho et al., "More effective distributed ML via a stale synchronous parallel parameter
server", NIPS 2013; studied further by W. Dai et al. (arXiv:1410.8043). A worker's clock
c_i counts the gradients that it has sent. As in `asgd`, the servers apply each gradient
on arrival,

    x    <-  x - lr g_i,     c_i <- c_i + 1

and answer worker i with x as soon as c_i <= min_j c_j + s. With s = 0, all workers
compute their gradients at the same models, as in `ssgd`. An infinite s gives `asgd`.

The staleness bound was checked against the authors' system Petuum
(`SSPConsistencyController`), not against the papers' text. Petuum lets workers read a
cached model within that bound; here they always get the current one.

Traffic      one gradient to and one model from the servers per gradient
Memory       three vectors at a worker (model, gradient, initial model), four at a
             server
Fixed point  sum_i g_i(x) = 0 up to O(lr s), since all workers advance at the same rate
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, Range, Setup
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.gated_server import GatedParameterServer
from dsgd_bench.spec.ranges import NonNegativeInt, ServerCount
from dsgd_bench.spec.search_space import Log, SearchSpace


def staleness_limits(setup: Setup) -> Range:
    """Return the minimum and maximum staleness, in updates.

    Any other worker is at most s steps behind when this worker reads the model, and at
    most s + 1 steps ahead when this worker sends its gradient.
    """
    return 0.0, (setup.workers - 1) * (2 * setup.settings["slack"] + 1)


@algorithm(
    "ssp",
    Facts(
        display_name="SSP",
        paper="arXiv:1410.8043",
        traits={"asynchronous", "mean-preserving", "center", "per-gradient-lr"},
        vectors=4,
        waits_for="all",
        models_sent=1,
        traffic="server",
        staleness="versions",
        staleness_limits=staleness_limits,
        bound=bounds.after_server,
        search_space=SearchSpace({"slack": Log(1, 32)}),
        elementwise=True,
        sixteen_bit=True,
    ),
)
def ssp(
    x: Array, worker: Worker, *, servers: ServerCount = 1, slack: NonNegativeInt = 3
) -> Steps:
    """Yield the model that this worker last received.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    servers : int
        Number of server ranks. They are the last ranks and compute no gradients. A
        worker continues once all servers have answered.
    slack : int
        Staleness threshold s: the steps by which a worker may lead the slowest one.
    """
    g = np.zeros_like(x)
    clocks = worker.state.keep("clocks", np.zeros(worker.workers, np.int64))

    def respond(shard: Array, gradient: Array, sender: int) -> Array:
        worker.update(shard, gradient)
        clocks[sender] += 1
        return shard

    def ready(sender: int) -> bool:
        return bool(clocks[sender] <= clocks[server.present].min() + slack)

    with GatedParameterServer(
        worker.fabric, x, respond, servers, worker.state, ready=ready
    ) as server:
        if worker.serves:
            yield from server.serve()
            return
        while True:
            yield x
            worker.gradient(x, out=g)
            server.exchange(g, into=x)
