"""Independent workers: a control that never communicates.

This is Local SGD (arXiv:1805.09767) without any averaging. Worker i trains on its own
shard, at its own pace:

    x_i  <-  x_i - lr g_i(x_i)

The time to target of every algorithm allows for one final all-reduce, so the control
covers both a single worker's model and one-shot averaging. If it is about as fast as
the winner, the workload does not need communication and the ranking has no meaning.

Traffic      none
Memory       three vectors (model, gradient, initial model), one more with momentum
Fixed point  g_i(x_i) = 0: each worker reaches the optimum of its own shard
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array


@algorithm(
    "independent",
    Facts(
        display_name="no communication",
        paper="this suite",
        traits={"asynchronous", "mean-preserving"},
        vectors=3,
        waits_for="none",
        models_sent=0,
        staleness_limits=(0.0, 0.0),
        bound=bounds.compute_only,
        control=True,
        elementwise=True,
        sixteen_bit=True,
    ),
)
def independent(x: Array, worker: Worker) -> Steps:
    """Yield this worker's model before the first step and after every step."""
    g = np.zeros_like(x)
    while True:
        yield x
        worker.gradient(x, out=g)
        worker.update(x, g)
