"""AllReduce-SGD, overlapped: gradient buckets are all-reduced during the backward pass.

The updates equal those of `allreduce`; only the timing differs. Backpropagation
computes the last layer's gradient first, and its all-reduce runs while the gradients of
earlier layers are computed (S. Li et al., "PyTorch Distributed: experiences on
accelerating data parallel training", VLDB 2020, section 3.2, arXiv:2006.15704). Small
layers are grouped into buckets to amortize the all-reduce latency. With the gradient
g_i = (g_i1, ..., g_ib) split into b buckets, every step computes

    g_k  <-  (1/n) sum_i g_ik        for k = b, ..., 1, overlapped with the rest
    x    <-  x - lr (g_1, ..., g_b)

Data-parallel training works this way in practice, so this is the baseline that an
asynchronous or decentralized algorithm has to beat. There is no overlap if the gradient
is produced in one piece, as in the quadratic and logistic problems.

Traffic      one all-reduce of the gradient in every step, in b messages
Memory       same as `allreduce`
Fixed point  same as `allreduce`
"""

from typing import cast

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.allreduce import PAPER_TIMES
from dsgd_bench.algorithms.base import PartUpdatingWorker, Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts, Form
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.collective.bucketed_allreduce import BucketedAllReduce
from dsgd_bench.spec.ranges import LargePositiveInt, NonNegativeInt


@algorithm(
    "allreduce-bucketed",
    Facts(
        display_name="bucketed all-reduce",
        form_of="allreduce",
        forms=[Form("large-messages"), Form("random-delays", accumulates=True)],
        paper="arXiv:2006.15704, section 3.2",
        traits={"synchronous", "mean-preserving", "identical"},
        vectors=3,
        pinned_vectors=1,
        waits_for="all",
        max_skew=1,
        models_sent=1,
        traffic="all-reduce",
        bound=bounds.overlapped_all_reduce,
        all_reduced=1.0,
        overlapped_form_of="allreduce",
        paper_times=PAPER_TIMES,
        elementwise=True,
        sixteen_bit=True,
        rescuable=True,
    ),
)
def allreduce_bucketed(
    x: Array,
    worker: Worker,
    *,
    bucket_bytes: LargePositiveInt = 256 * 1024,
    buckets: NonNegativeInt = 0,
    first_bucket_bytes: NonNegativeInt = 0,
) -> Steps:
    """Yield the model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    bucket_bytes : int
        Size in bytes at which a bucket is full. PyTorch uses 25 MiB, for models of
        100 MiB and more. The default here gives ResNet-20 four buckets.
    buckets : int
        If positive, `bucket_bytes` is ignored, and a bucket is full at the model's size
        divided by this number. Layers are not split, so there may be fewer buckets.
    first_bucket_bytes : int
        If positive, the size at which a step's first bucket is full. DDP's has 1 MiB.
    """
    g = worker.fabric.zeros_like(x)
    averaging = create_buckets(worker, g, buckets, bucket_bytes)
    averaging.first_bytes = first_bucket_bytes
    while True:
        yield x
        with averaging as ready:
            worker.gradient(x, out=g, ready=ready)
        apply_mean(worker, x, g, averaging.scale)


def create_buckets(
    worker: Worker, g: Array, buckets: int, bucket_bytes: int = 1
) -> BucketedAllReduce:
    """Return the all-reduce of `g`, which may leave the division to the update."""
    if buckets:
        bucket_bytes = max(1, g.size // buckets) * g.itemsize
    may_sum = worker.optimizer.scales_exactly
    return BucketedAllReduce(worker.fabric, g, bucket_bytes, may_sum=may_sum)


def apply_mean(worker: Worker, x: Array, g: Array, scale: float) -> None:
    """Update `x` with the mean gradient, which is `scale` times `g`."""
    if scale == 1.0:
        worker.update(x, g)
    else:
        cast(PartUpdatingWorker, worker).update_part(x, g, scale=scale)
