"""AllReduce-SGD, balanced: each global batch is divided by the workers' measured speed.

This is LB-BSP (C. Chen, Q. Weng, W. Wang, B. Li and B. Li, "Semi-dynamic load
balancing: efficient distributed learning in non-dedicated environments", SoCC 2020,
arXiv:1806.02508), with this package's own rule for the batch sizes. Worker i computes
the gradient g_i of b_i of the B samples in the global batch:

    x  <-  x - lr sum_i (b_i / B) g_i(x)

These are the steps of `allreduce` on the same global batches, up to rounding, if the
loss is a mean over samples. Batch normalization and random layers see other batches.
The shares b_i follow the measured gradient times; see
`exchanges.collective.batch_shares`. This is the baseline that an asynchronous algorithm
has to beat under a lasting straggler. Combining it with `buckets`, which changes only
the timing, is our extension.

Traffic      one all-reduce of the gradient in every step, and one of the workers'
             gradient times every 1 to 8 steps
Memory       same as `allreduce`
Fixed point  same as `allreduce`; every worker must be able to read every sample
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.allreduce_bucketed import apply_mean, create_buckets
from dsgd_bench.algorithms.base import BalancingWorker, Steps, algorithm
from dsgd_bench.algorithms.facts import Facts, Form
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.collective.measured_shares import MeasuredShares
from dsgd_bench.spec.ranges import NonNegativeInt, PositiveInt


@algorithm(
    "allreduce-balanced",
    Facts(
        display_name="balanced all-reduce",
        variant_names={"drop_stragglers": "all-reduce without the slow rank"},
        forms=[
            Form("large-messages"),
            Form("straggler", accumulates=True),
            Form("straggler", settings={"drop_stragglers": True}),
        ],
        paper="arXiv:1806.02508",
        traits={"synchronous", "mean-preserving", "identical"},
        vectors=3,
        pinned_vectors=1,
        peer_bytes=440,
        waits_for="all",
        balances=True,
        max_skew=1,
        models_sent=(1, 2),  # the gradient times matter only beside a tiny model
        traffic="all-reduce",
        bound=bounds.balanced_all_reduce,
        all_reduced=1.0,
        sixteen_bit=True,
        rule=2,
        earlier_rules={1: {}},
    ),
)
def allreduce_balanced(
    x: Array,
    worker: BalancingWorker,
    *,
    max_batch: PositiveInt | None = None,
    buckets: NonNegativeInt = 0,
    drop_stragglers: bool = False,
) -> Steps:
    """Yield the model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : BalancingWorker
        Provides this rank's gradients, optimizer and fabric.
    max_batch : int, optional
        Largest number of samples that a worker takes in a step; by default unlimited.
    buckets : int
        If positive, the all-reduce overlaps with the backward pass in up to this many
        buckets, as in `allreduce-bucketed`.
    drop_stragglers : bool
        Whether the workers in ``slowdown.ranks`` get no samples, and the others equal
        shares. They still take part in the all-reduce.
    """
    g = worker.fabric.zeros_like(x)
    parts = worker.sample_parts
    scale = worker.pooled_batches * parts
    limit = scale * max_batch if max_batch else None
    measured = MeasuredShares(
        worker.fabric, scale * worker.batch, limit, worker.state, worker.least_batch
    )
    averaging = create_buckets(worker, g, buckets) if buckets else None
    while True:
        yield x
        shares = None if drop_stragglers else [n / parts for n in measured.shares]
        if averaging is None:
            seconds = worker.weighted_gradient(x, out=g, shares=shares)
            worker.fabric.average(g)
        else:
            with averaging as ready:
                seconds = worker.weighted_gradient(x, g, shares, ready)
        if not drop_stragglers:
            measured.record(seconds)
        apply_mean(worker, x, g, averaging.scale if averaging else 1.0)
