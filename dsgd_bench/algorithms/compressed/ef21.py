"""EF21: AllReduce-SGD with error feedback on compressed gradient differences.

P. Richtarik, I. Sokolov and I. Fatkhullin, "EF21: a new, simpler, theoretically better,
and practically faster error feedback", NeurIPS 2021 (arXiv:2106.05203). With a codec C,
worker i keeps a gradient estimate h_i, the sum of its messages so far, and sends the
compressed difference between its gradient and that estimate:

    c_i  =   C(g_i(x) - h_i);        h_i  <-  h_i + c_i
    h   <-   h + (1/n) sum_i c_i     which is the mean of all h_i
    x   <-   x - lr h

As the gradients converge, h converges to their mean. The method therefore reaches the
exact optimum even on non-IID data, where `allreduce-compressed` keeps sending
alternating parts of large local gradients.

The mean of the c_i is also compressed for the broadcast, and its compression error is
added to the next mean (EF21-BC, arXiv:2110.03294).

With e_i = g_i - h_i after a step, the next step compresses g_i - (previous g_i) + e_i.
This is the error feedback of `allreduce-compressed` applied to gradient differences,
and it is implemented that way.

Traffic      2 (n - 1)/n compressed differences in every step
Memory       nine vectors: seven as in `allreduce-compressed`, the last gradient, and h
Fixed point  same as `allreduce`
"""

import numpy as np

from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.compressed.allreduce_compressed import (
    lower_bound,
    search_space,
)
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array, copy
from dsgd_bench.exchanges.codecs import CodecName
from dsgd_bench.exchanges.collective.compressed_allreduce import CompressedAllReduce
from dsgd_bench.spec.ranges import Fraction


@algorithm(
    "ef21",
    Facts(
        display_name="EF21",
        paper="arXiv:2106.05203",
        traits={"synchronous", "identical"},
        vectors=9,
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
def ef21(
    x: Array, worker: Worker, *, codec: CodecName = "bfloat16", density: Fraction = 0.01
) -> Steps:
    """Yield the model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    codec : str
        Compression method for the differences; see `allreduce_compressed`.
    density : float
        Fraction of the elements that the sparsifying codecs `topk` and `stride` send.
    """
    state, difference = worker.state, np.zeros_like(x)
    g = state.keep("last gradient", np.zeros_like(x))
    h = state.keep("known mean", np.zeros_like(x))
    mean = CompressedAllReduce(
        worker.fabric, difference, codec, density, feedback=True, state=state
    )
    while True:
        yield x
        with worker.updating:
            copy(g, difference)
            difference *= -1.0
        worker.gradient(x, out=g)
        with worker.updating:
            difference += g
        mean.average(difference)
        with worker.updating:
            h += difference
        worker.update(x, h)
