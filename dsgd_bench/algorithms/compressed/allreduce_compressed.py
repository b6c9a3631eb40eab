"""Compressed AllReduce-SGD: gradient compression with error feedback.

H. Tang et al., "DoubleSqueeze: parallel stochastic gradient descent with double-pass
error-compensated compression", ICML 2019, Algorithm 1 (arXiv:1905.05957). With a codec
(compression operator) C, worker i keeps its own compression error e_i, and the
aggregator keeps the compression error e of the mean:

    p_i  =   g_i(x) + e_i;           e_i  <-  p_i - C(p_i)
    p    =   (1/n) sum_i C(p_i) + e;  e   <-  p - C(p)
    x    <-  x - lr C(p)

No information is lost permanently: x reflects the sum of all gradients, except for the
residuals in e and the e_i. `codec` is one of

    bfloat16, fp16    16 bits per element, the baseline for any compression
    int4              4 bits per element and a scale per 128 elements
    sign              1 bit per element and the mean magnitude (1-bit SGD, Seide 2014)
    topk              top-k: the fraction `density` of largest elements, with indices
    stride            every m-th element for `density` = 1/m, with a rotating offset
    none              no compression: the same updates as `allreduce`

Without `feedback` the errors are discarded, and `sign` and `topk` may fail to converge.

Traffic      2 (n - 1)/n compressed gradients in every step
Memory       seven vectors (model, gradient, e_i, chunks to be summed, send buffer,
             receive buffer, initial model); the codec may shrink the two buffers
Fixed point  same as `allreduce`, up to the residuals in e and the e_i
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, BoundInputs, Facts, Setup
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import (
    SPARSE_CODECS,
    CodecName,
    codec_settings,
    compressed_fraction,
)
from dsgd_bench.exchanges.collective.compressed_allreduce import CompressedAllReduce
from dsgd_bench.exchanges.collective.compressed_buckets import compressed_buckets
from dsgd_bench.spec.ranges import Fraction, NonNegativeInt
from dsgd_bench.spec.search_space import Log, SearchSpace


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound for a gradient and a compressed all-reduce."""
    settings = case.setup.settings
    ratio = compressed_fraction(*codec_settings(settings), case.dtype)
    compute, transfer = case.compute.max(), ratio * bounds.ring_seconds(case).max()
    if settings.get("buckets"):
        return Bound(max(compute, transfer), "max(t, 2(n-1)/n·c·M/B)")
    return Bound(compute + transfer, "t + 2(n-1)/n·c·M/B")


def search_space(setup: Setup) -> SearchSpace:
    """Return the settings to tune; a sparse codec adds its density."""
    if setup.settings["codec"] not in SPARSE_CODECS:
        return SearchSpace()
    return SearchSpace({"density": Log(0.005, 0.5, maximum=1.0)})


@algorithm(
    "allreduce-compressed",
    Facts(
        display_name="compressed all-reduce",
        paper="arXiv:1905.05957, Algorithm 1",
        traits={"synchronous", "identical"},
        vectors=7,
        peer_bytes=1000,
        waits_for="all",
        max_skew=1,
        models_sent=(0.0, 2.0),  # up to two models, depending on the codec
        traffic="all-reduce",
        bound=lower_bound,
        checked_with={"codec": "none"},
        search_space=search_space,
        elementwise=True,
    ),
)
def allreduce_compressed(
    x: Array,
    worker: Worker,
    *,
    codec: CodecName = "bfloat16",
    density: Fraction = 0.01,
    feedback: bool = True,
    buckets: NonNegativeInt = 0,
) -> Steps:
    """Yield the model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    codec : str
        Compression method for the gradients.
    density : float
        Fraction of the elements that the sparsifying codecs `topk` and `stride` send.
    feedback : bool
        Whether to add the compression error to the next gradient (error feedback).
    buckets : int
        If positive, the gradient is compressed in this many equal parts, which travel
        during the backward pass. With `none`, `bfloat16` and `fp16` the updates stay
        the same; the other codecs then scale or select within each part.
    """
    g, fabric, state = x.copy(), worker.fabric, worker.state
    if buckets:
        compression = codec, density, feedback
        with compressed_buckets(fabric, g, buckets, compression, state) as averaging:
            while True:
                yield x
                with averaging as ready:
                    worker.gradient(x, out=g, ready=ready)
                worker.update(x, g)
    mean = CompressedAllReduce(
        fabric, g, codec, density, feedback=feedback, state=state
    )
    while True:
        yield x
        worker.gradient(x, out=g)
        mean.average(g)
        worker.update(x, g)
