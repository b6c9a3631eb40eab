"""OD-SGD: one-step delay SGD, a synchronous server overlapped with the next gradient.

Y. Xu, D. Dong, W. Xu and X. Liao, "OD-SGD: one-step delay stochastic gradient descent
for distributed training", 2020 (arXiv:2005.06728). In step k of worker i, with local
model y_i^k and global model x^k:

    g_i^k    =   gradient of F at y_i^k        while x^k is in flight
    y_i^k+1  <-  x^k - lr_loc (g_i^k + lambda g_i^k * g_i^k * (x^k - x^k-1))
    x^k+1    <-  x^k - lr (1/n) sum_j g_j^k    at the servers, once all g_j^k arrive

Push, aggregation and pull thus overlap with the next gradient. The delay is one step,
and no worker is more than one step ahead. The first `warmup` steps run `ssgd`. With
lambda = 0 the local update is plain SGD. Otherwise it uses the delay compensation of
DC-ASGD (`delay_compensation`), from the previous global model to the current one.

In the authors' scripts only the servers have momentum. Its term then arrives one step
late, which lowers the largest stable learning rate. With `local_momentum`, the local
update is the worker's `own_update`, whose state also follows the warm-up's gradients.
Only the optimizer can clip or apply Adam's rule, so both imply `local_momentum`: with
momentum, even a clipping threshold that never acts changes the result.

The authors ran one server, and pushed and pulled tensor by tensor, which `chunks`
reproduces. Several servers are our extension, and so is `odsgd-colocated`.

Traffic      one gradient to and one model from the servers per worker and step
Memory       seven vectors at a worker (two models, two gradients, two global models,
             initial model)
Fixed point  sum_i g_i(x) = 0, up to O(lr) from the local updates
"""

from itertools import count
from math import inf
from typing import Literal

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.algorithms.odsgd_updates import LocalSettings, LocalUpdate
from dsgd_bench.algorithms.own_update import optimizer_use
from dsgd_bench.algorithms.synchronous_server import create_server, server_vectors
from dsgd_bench.arrays import Array
from dsgd_bench.spec.ranges import (
    ChunkCount,
    FractionBelowOne,
    NonNegativeFloat,
    NonNegativeInt,
    ServerCount,
)
from dsgd_bench.spec.search_space import Linear, Log, SearchSpace

SEARCH_SPACE = SearchSpace(
    {"warmup": Linear(0, 200), "strength": Log(0.01, 8.0)},
    starts=[{"warmup": 0}, {"warmup": 0, "strength": 0.05}],
)


@algorithm(
    "odsgd",
    Facts(
        display_name="OD-SGD",
        paper="arXiv:2005.06728",
        traits={"synchronous", "center", "clipping-adds-momentum"},
        vectors=7,
        pinned_vectors=3,
        gpu_vectors=8,
        server_vectors=server_vectors,
        waits_for="all",
        models_sent=1,
        traffic="server",
        staleness="versions",
        bound=bounds.overlapped_round,
        staleness_limits=(1.0, 1.0),
        max_skew=2,  # the first step after the warm-up does not wait for any rank
        warm_up=lambda setup: setup.settings["warmup"],
        overlapped_form_of="ssgd",
        claims={"slow-network"},
        checked_with={"warmup": 3, "local": "none"},
        search_space=SEARCH_SPACE,
        elementwise=True,
        equal_weights=True,
        sixteen_bit=True,
    ),
)
def odsgd(  # noqa: PLR0913 (every setting is an argument)
    x: Array,
    worker: Worker,
    *,
    servers: ServerCount = 1,
    warmup: NonNegativeInt = 200,
    local: Literal["none", "constant", "adaptive"] = "adaptive",
    local_lr: NonNegativeFloat = 1.0,
    strength: NonNegativeFloat = 2.0,
    memory: FractionBelowOne = 0.0,
    local_momentum: bool = False,
    chunks: ChunkCount = 1,
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    servers : int
        Number of server ranks. They are the last ranks and compute no gradients.
    warmup : int
        Number of initial SSGD steps; 200 in the authors' code.
    local : str
        Compensation of the local update: ``"none"`` (plain), ``"constant"`` (DC-ASGD-c)
        or ``"adaptive"`` (DC-ASGD-a, the choice of the authors' scripts).
    local_lr : float
        lr_loc as a multiple of lr, which applies to the mean gradient; 0 disables the
        local update. The authors' rates apply to the sum over n workers, so their 0.5
        with lr = 0.1 and n = 12 (ResNet-18 on CIFAR-10) corresponds to 0.417 here.
    strength : float
        lambda, or lambda_0 if adaptive (0.04 and 2 in the authors' code).
    memory : float
        Decay rate m of the running mean square.
    local_momentum : bool
        Whether the local update has the optimizer's momentum, in a buffer of its own.
        The authors' scripts have none. Clipping and optimizers other than SGD imply it.
    chunks : int
        Number of parts in which each server's shard is pushed, updated and pulled, so
        that push and pull overlap. It changes only the timing, and needs a built-in
        optimizer without clipping.
    """
    state = worker.state
    y = state.keep("local", x.copy(), portable=True)
    latest_two = state.keep("global", np.stack([x, x]), portable=True)
    g, pushed = np.zeros_like(x), np.zeros_like(x)
    push_pending = False
    sgd = optimizer_use(worker).unclipped_sgd and not local_momentum
    settings = LocalSettings(local, local_lr, strength, memory, uses_optimizer=not sgd)
    update_local = LocalUpdate(worker, y, settings)
    # A single rank has only the server's optimizer, which must step once per gradient.
    ssgd_steps = warmup if sgd or worker.size > 1 else inf
    with create_server(worker, x, servers, chunks) as server:
        if worker.serves:
            yield from server.serve()
            return
        for k in count(state.step):
            latest, previous = latest_two[k % 2], latest_two[1 - k % 2]
            if k <= ssgd_steps:
                np.copyto(latest, y)
            try:
                yield y
            except GeneratorExit:  # the last gradient is still to be sent
                if push_pending:
                    server.exchange(pushed, into=latest)
                np.copyto(x, latest)
                raise
            if push_pending:
                with update_local.earlier_rates:  # a single rank is its own server
                    exchange = server.exchanging(pushed, into=latest)
                with exchange:
                    worker.gradient(y, out=g)
            else:
                worker.gradient(y, out=g)
            if k < ssgd_steps:
                if not sgd and worker.size > 1:
                    worker.update(y, g)
                server.exchange(g, into=y)
                continue
            update_local(g, latest, previous, spare=pushed)
            g, pushed, push_pending = pushed, g, True
