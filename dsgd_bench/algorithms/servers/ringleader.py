"""Ringleader ASGD: one update per worker and round, from a table of mean gradients.

A. Maranjyan and P. Richtarik, "Ringleader ASGD: the first asynchronous SGD with optimal
time complexity under data heterogeneity", ICLR 2026 (arXiv:2509.22860); the rule
follows published code. The servers keep the mean G_i of all gradients that worker i has
sent in the current round, and answer every message immediately with the current model.
A round has two phases:

    G_i  <-  mean of G_i and g_i                 until every worker has sent one
    G_i  <-  mean of G_i and g_i
    x    <-  x - lr/n (1/n) sum_j G_j            n times, once for every worker

The message that ends the first phase also starts the second. Gradients that a worker
sends after its update are buffered for the next round. All workers thus have equal
weight in every update regardless of speed, no gradient is discarded, and staleness is
at most 2n - 2 updates. The paper's step size is also of order 1/n: a round moves x as
far as one step of AllReduce-SGD.

Traffic      one gradient to and one model from the servers per gradient
Memory       three vectors at a worker (model, gradient, initial model); six at a
             server, plus two per worker
Fixed point  sum_i g_i(x) = 0: the optimum of the mean loss, for any shards and speeds
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.gradient_table import GradientTable
from dsgd_bench.exchanges.servers.parameter_server import ParameterServer
from dsgd_bench.spec.ranges import ServerCount


@algorithm(
    "ringleader",
    Facts(
        display_name="Ringleader ASGD",
        paper="arXiv:2509.22860",
        traits={"asynchronous", "center", "per-gradient-lr", "drops"},
        vectors=3,
        server_vectors=lambda setup: 6 + 2 * setup.workers,
        waits_for="servers",
        needs_every_worker=True,
        models_sent=1,
        traffic="server",
        staleness="versions",
        staleness_limits=lambda setup: (0.0, 2 * setup.workers - 2),
        bound=bounds.after_server,
        elementwise=False,  # the order of arrival forms the rounds
        sixteen_bit=True,
    ),
)
def ringleader(x: Array, worker: Worker, *, servers: ServerCount = 1) -> Steps:
    """Yield the model that this worker last received.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    servers : int
        Number of server ranks. They are the last ranks and compute no gradients. Each
        server runs its own rounds.
    """
    g, n, state = np.zeros_like(x), worker.workers, worker.state
    rounds = state.keep("rounds", np.zeros(1, np.int64))
    updated = state.keep("had turn", np.zeros(n, np.bool_))

    def respond(shard: Array, gradient: Array, sender: int) -> Array:
        next_round = updated.item(sender)
        table = tables[(rounds.item(0) + next_round) % 2]
        table.add(gradient, sender)
        if next_round or not table.full:
            server.keep()
            return shard
        worker.update(shard, table.mean)
        updated[sender] = True
        if updated.all():
            table.clear()
            updated.fill(False)
            rounds[0] += 1
        return shard

    with ParameterServer(worker.fabric, x, respond, servers, state) as server:
        even = GradientTable(server.part, n, state, "even")
        tables = (even, GradientTable(server.part, n, state, "odd"))
        if worker.serves:
            yield from server.serve()
            return
        while True:
            yield x
            worker.gradient(x, out=g)
            server.exchange(g, into=x)
