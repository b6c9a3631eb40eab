"""Post-local SGD: AllReduce-SGD at first, Local SGD from a given epoch on.

T. Lin et al., "Don't use large mini-batches, use local SGD", ICLR 2020
(arXiv:1808.07217). For the first `after` epochs, counted over all n workers, a step is

    x    <-  x - lr (1/n) sum_i g_i(x)

Afterwards it runs `localsgd`. The paper switches at the first learning rate decay.

Traffic      one all-reduce per step, later one every H steps
Memory       three vectors (model, gradient, initial model), one more with momentum
Fixed point  same as `localsgd`
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, period
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.sixteen_bit.model_average import model_average
from dsgd_bench.spec.ranges import NonNegativeFloat, PositiveInt
from dsgd_bench.spec.search_space import Log, SearchSpace


@algorithm(
    "postlocal",
    Facts(
        display_name="Post-local SGD",
        paper="arXiv:1808.07217",
        traits={"synchronous", "mean-preserving"},
        vectors=3,
        gpu_vectors=2,
        waits_for="all",
        models_sent=lambda setup: (1.0 / setup.every, 1.0),
        traffic="all-reduce",
        bound=bounds.periodic_all_reduce,  # for the second phase; the first is slower
        all_reduced=1.0,
        max_skew=period,
        warm_up_epochs=lambda setup: setup.settings["after"],
        checked_with={"after": 0.01, "every": 2},
        search_space=SearchSpace({"every": Log(1, 64)}),
        elementwise=True,
        epoch_settings=("after",),
        sixteen_bit=True,
    ),
)
def postlocal(
    x: Array, worker: Worker, *, every: PositiveInt = 8, after: NonNegativeFloat = 1.0
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    every : int
        Steps H between two averagings of the second phase.
    after : float
        Length of the first phase in epochs, counted over all workers.
    """
    g, average = np.zeros_like(x), model_average(worker.fabric, x)
    local_steps = worker.state.keep("local steps", np.zeros(1, np.int64), portable=True)
    while True:
        yield x
        worker.gradient(x, out=g)
        if worker.epochs < after:
            worker.fabric.average(g)
            worker.update(x, g)
            continue
        worker.update(x, g)
        local_steps += 1
        if local_steps.item() % every == 0:
            average(x)
