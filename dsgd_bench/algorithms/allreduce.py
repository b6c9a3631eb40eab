"""AllReduce-SGD: all workers average gradients, then take the same step.

This is the synchronous baseline of the AD-PSGD, SGP, OD-SGD and DASGD papers. P. Goyal
et al., "Accurate, large minibatch SGD", arXiv:1706.02677, section 3, describes the
practice. With n workers, the gradient g_i of worker i's mini-batch and the learning
rate lr, every step computes

    x  <-  x - lr (1/n) sum_i g_i(x)

Traffic      one all-reduce of the gradient in every step
Memory       three vectors (model, gradient, initial model), one more with momentum
Fixed point  sum_i g_i(x) = 0: the optimum of the mean loss, for any shards
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, Form, PaperTimes
from dsgd_bench.arrays import Array

PAPER_TIMES = PaperTimes("allreduce", {1.0: 1.47, 2.0: 2.6, 10.0: 11.51, 100.0: 100.4})


@algorithm(
    "allreduce",
    Facts(
        display_name="all-reduce",
        forms=[
            Form("large-messages", "allreduce-bucketed"),
            Form("random-delays", accumulates=True),
        ],
        paper="arXiv:1706.02677, section 3",
        traits={"synchronous", "mean-preserving", "identical"},
        vectors=3,
        pinned_vectors=1,
        waits_for="all",
        max_skew=1,
        models_sent=1,
        traffic="all-reduce",
        bound=bounds.after_all_reduce,
        all_reduced=1.0,
        paper_times=PAPER_TIMES,
        reference=True,
        elementwise=True,
        sixteen_bit=True,
        rescuable=True,
    ),
)
def allreduce(x: Array, worker: Worker) -> Steps:
    """Yield the model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    """
    g = worker.fabric.zeros_like(x)
    while True:
        yield x
        worker.gradient(x, out=g)
        worker.fabric.average(g)
        worker.update(x, g)
