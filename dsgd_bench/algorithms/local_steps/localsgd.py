"""Local SGD: independent local steps, with model averaging every H steps.

S. Stich, "Local SGD converges fast and communicates little", ICLR 2019, Algorithm 1
(arXiv:1805.09767). In every step, worker i computes

    x_i  <-  x_i - lr g_i(x_i)
    x_i  <-  (1/n) sum_j x_j         after every H-th step

Momentum buffers stay local and persist across averagings.

Traffic      one all-reduce of the model every H steps
Memory       three vectors (model, gradient, initial model), one more with momentum
Fixed point  the optimum if all curvatures are equal, otherwise biased by O(lr (H - 1))
"""

from itertools import count

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.buffers import gradient_buffer
from dsgd_bench.algorithms.facts import Facts, one_per_period, period
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.sixteen_bit.model_average import model_average
from dsgd_bench.spec.ranges import PositiveInt
from dsgd_bench.spec.search_space import Log, SearchSpace


@algorithm(
    "localsgd",
    Facts(
        display_name="Local SGD",
        paper="arXiv:1805.09767, Algorithm 1",
        traits={"synchronous", "mean-preserving", "consensus"},
        vectors=3,
        gpu_vectors=1,
        waits_for="all",
        models_sent=one_per_period,
        traffic="all-reduce",
        bound=bounds.periodic_all_reduce,
        all_reduced=1.0,
        max_skew=period,
        overlapped_form_of="allreduce",
        claims={"absorbs-delays"},
        in_place=True,
        checked_with={"every": 2},
        search_space=SearchSpace({"every": Log(1, 64)}),
        elementwise=True,
        sixteen_bit=True,
        rescuable=True,
    ),
)
def localsgd(x: Array, worker: Worker, *, every: PositiveInt = 8) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    every : int
        Steps H between two averagings; 1 is AllReduce-SGD if there is no momentum.
    """
    g, average = gradient_buffer(worker, x), model_average(worker.fabric, x)
    for k in count(worker.state.step):
        yield x
        worker.gradient(x, out=g)
        worker.update(x, g)
        if (k + 1) % every == 0:
            average(x)
