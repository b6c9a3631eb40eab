"""DASGD: workers broadcast accumulated updates, without model averaging or waiting.

M. D. L. Tosi and M. Theobald, "Convergence analysis of decentralized ASGD", 2023
(arXiv:2309.03754). The rule follows the authors' system TensAIR (arXiv:2211.10280).
Each gradient is applied individually, so lr = lr_round / n. Worker i repeats

    x_i  <-  x_i + d   for all sums d that have arrived      before computing
    g     =  gradient of F at x_i
    x_i  <-  x_i - lr g;   D_i <- D_i - lr g                 immediately
    after K gradients:  send D_i to all others;  D_i <- 0

A helper thread receives the other workers' sums during the gradient. Under SGD, one
pass then updates the momentum, the replica and the sum, and adds what has arrived. If
the previous sum is still in flight, the next one is held back and keeps growing. The
sums of a small model on one node are read directly from shared memory instead.

The paper uses plain SGD. With any other optimizer, the change that it makes replaces
-lr g. Every replica still receives the same updates, so they converge to one model.

Traffic      (n-1)/K models in each direction per gradient, fewer on a slow network
Memory       six vectors (replica, gradient, arrivals, up to three sums)
Fixed point  sum_i r_i g_i(x) = 0, with r_i the gradients per second of worker i; once
             all sums have arrived, x_i = x_0 - lr * sum of all gradients for every i
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.buffers import gradient_buffer, is_memory_scarce
from dsgd_bench.algorithms.facts import Facts, Form, Setup
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.sums.running_sums import RunningSums, suits_running_sums
from dsgd_bench.exchanges.sums.sum_replicas import SumReplicas
from dsgd_bench.spec.ranges import NonNegativeInt
from dsgd_bench.spec.search_space import Log, SearchSpace


def gradients_per_sum(setup: Setup) -> int:
    """Return K, the number of gradients in one sum."""
    return int(setup.settings["every"]) or setup.workers


def models_sent(setup: Setup) -> tuple[float, float]:
    """Return the range of models sent: 0 if no sum ever arrives, at most (n-1)/K."""
    return 0.0, (setup.workers - 1) / gradients_per_sum(setup)


@algorithm(
    "dasgd",
    Facts(
        display_name="DASGD",
        forms=[Form("nodes")],
        paper="arXiv:2309.03754",
        traits={
            "asynchronous",
            "mean-preserving",
            "eventually-identical",
            "per-gradient-lr",
        },
        vectors=6,
        pinned_vectors=1.25,
        gpu_vectors=3,
        peer_bytes=200,
        waits_for="none",
        models_sent=models_sent,
        traffic="put",
        staleness="sets",
        bound=bounds.compute_only,
        loses_messages=True,
        summed=gradients_per_sum,
        claims={"slow-network"},
        search_space=SearchSpace({"every": Log(1, 16)}),
        elementwise=True,
        sixteen_bit=True,
    ),
)
def dasgd(x: Array, worker: Worker, *, every: NonNegativeInt = 1) -> Steps:
    """Yield this worker's replica, at which each gradient is computed.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer, random stream and fabric.
    every : int
        Number K of gradients per sum. 0 selects the number of workers, as TensAIR
        recommends; a worker then sends about one model per gradient.
    """
    g = gradient_buffer(worker, x)
    with open_replicas(worker, x, every) as replicas:
        while True:
            yield x
            worker.gradient(x, out=g)
            update_replica_and_sum(worker, replicas, g)
            if replicas.unsent >= (every or worker.workers):
                replicas.spread()
            replicas.record()


def open_replicas(worker: Worker, x: Array, every: int) -> SumReplicas | RunningSums:
    """Return the exchange of the sums, with `x` as the replica; collective."""
    fabric, state = worker.fabric, worker.state
    if suits_running_sums(fabric, x) and not worker.in_training_loop:
        return RunningSums(fabric, x, state)
    unbuffered = every == 1 and is_memory_scarce(worker, x)
    return SumReplicas(fabric, x, state, in_place=True, unbuffered=unbuffered)


def update_replica_and_sum(
    worker: Worker, replicas: SumReplicas | RunningSums, g: Array
) -> None:
    """Add the optimizer's change to x_i and D_i, and the arrived sums to x_i."""
    if rule := worker.optimizer.sgd_rule:  # in one pass
        replicas.step(g, worker.optimizer.velocity, rule)
    else:
        replicas.apply(lambda replica: worker.update(replica, g))
