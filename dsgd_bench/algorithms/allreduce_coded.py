"""AllReduce-SGD whose gradients are compressed on the wire, with error feedback.

H. Tang et al., "DoubleSqueeze: parallel stochastic gradient descent with double-pass
error-compensated compression", ICML 2019, Algorithm 1 (arXiv:1905.05957). With a codec
C, worker i keeps what its own coding lost, e_i, and who adds up what that of the mean
lost, e:

    p_i  =   g_i(x) + e_i;           e_i  <-  p_i - C(p_i)
    p    =   (1/n) sum_i C(p_i) + e;  e   <-  p - C(p)
    x    <-  x - lr C(p)

So nothing is lost for good: x is where the sum of all gradients led, but for what is
still in e and the e_i. `codec` is one of

    bfloat16, half    16 bits per element: the baseline of every compression
    sign              1 bit per element, and their mean size (1-bit SGD, F. Seide 2014)
    top               the largest `share` of all elements, with their places
    stride            every m-th element for a share of 1/m, in each step others
    whole             all as it is: the steps of `allreduce`

Without `feedback` what is lost is gone; with `sign` and `top` that need not converge.

Traffic      2 (n - 1)/n coded gradients in every step
Memory       seven vectors (model, gradient, e_i, parts that are added up, what is sent
             and what arrives, start); less where the codec makes it small
Fixed point  as `allreduce`, within what e and the e_i hold
"""

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, Case, Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import CodecName, share_of_bytes
from dsgd_bench.exchanges.coded_mean import CodedMean
from dsgd_bench.spec.ranges import Share


def least_time(case: Case) -> Bound:
    """Compute, then send to each other rank its part, coded, and the mean back."""
    settings = case.setup.settings
    share = share_of_bytes(settings["codec"], settings["share"], case.dtype)
    seconds = case.compute.max() + share * bounds.ring(case).max()
    return Bound(seconds, "t + 2(n-1)/n·c·M/B")


@algorithm(
    "allreduce-coded",
    Facts(
        paper="arXiv:1905.05957, Algorithm 1",
        traits={"synchronous", "identical"},
        vectors=7,
        peer_bytes=1000,
        waits_for="all",
        max_skew=1,
        models_sent=(0.0, 2.0),  # as many bytes as the codec makes of two
        traffic="all-reduce",
        bound=least_time,
        checked_with={"codec": "whole"},
    ),
)
def allreduce_coded(
    x: Array,
    worker: Worker,
    *,
    codec: CodecName = "bfloat16",
    share: Share = 0.01,
    feedback: bool = True,
) -> Steps:
    """Yield the model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on every rank. The algorithm owns it from now on.
    worker : Worker
        This rank's gradient, optimizer and fabric.
    codec : str
        What a gradient is on the wire; see above.
    share : float
        Of the elements, for the codecs that send only some.
    feedback : bool
        Whether what coding loses is added to the next gradient.
    """
    g = x.copy()
    state = worker.state
    mean = CodedMean(worker.fabric, g, codec, share, feedback=feedback, state=state)
    while True:
        yield x
        worker.gradient(x, out=g)
        mean.average(g)
        worker.update(x, g)
