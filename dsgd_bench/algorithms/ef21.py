"""EF21: AllReduce-SGD whose workers send what is new in their gradients, compressed.

P. Richtarik, I. Sokolov and I. Fatkhullin, "EF21: a new, simpler, theoretically better,
and practically faster error feedback", NeurIPS 2021 (arXiv:2106.05203). With a codec C,
worker i keeps h_i, the sum of what it has sent, and sends what its gradient has beyond:

    c_i  =   C(g_i(x) - h_i);        h_i  <-  h_i + c_i
    h   <-   h + (1/n) sum_i c_i     which is the mean of all h_i
    x   <-   x - lr h

Where the gradients come to rest, h becomes their mean. So the optimum is exact on
uneven shards, too, where `allreduce-coded` goes on sending large gradients in turns.

The mean of the c_i is coded on its way back as well, and what that loses is added to
the next one (EF21-BC, arXiv:2110.03294).

With e_i = g_i - h_i after a step, the next one codes g_i - (last g_i) + e_i. That is
the feedback of `allreduce-coded`, given differences of gradients: so it is done here.

Traffic      2 (n - 1)/n coded differences in every step
Memory       nine vectors: those of `allreduce-coded`, the last gradient, and h
Fixed point  as `allreduce`
"""

import numpy as np

from dsgd_bench.algorithms.allreduce_coded import least_time
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.arrays import Array, copy
from dsgd_bench.exchanges.codecs import CodecName
from dsgd_bench.exchanges.coded_mean import CodedMean
from dsgd_bench.spec.ranges import Share


@algorithm(
    "ef21",
    Facts(
        paper="arXiv:2106.05203",
        traits={"synchronous", "identical"},
        vectors=9,
        peer_bytes=1000,
        waits_for="all",
        max_skew=1,
        models_sent=(0.0, 2.0),  # as many bytes as the codec makes of two
        traffic="all-reduce",
        bound=least_time,
        checked_with={"codec": "whole"},
    ),
)
def ef21(
    x: Array, worker: Worker, *, codec: CodecName = "bfloat16", share: Share = 0.01
) -> Steps:
    """Yield the model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on every rank. The algorithm owns it from now on.
    worker : Worker
        This rank's gradient, optimizer and fabric.
    codec : str
        What a difference is on the wire; see `allreduce_coded`.
    share : float
        Of the elements, for the codecs that send only some.
    """
    state, new = worker.state, np.zeros_like(x)
    g = state.keep("last gradient", np.zeros_like(x))
    h = state.keep("known mean", np.zeros_like(x))
    mean = CodedMean(worker.fabric, new, codec, share, feedback=True, state=state)
    while True:
        yield x
        with worker.updating:
            copy(g, new)
            new *= -1.0
        worker.gradient(x, out=g)
        with worker.updating:
            new += g
        mean.average(new)
        with worker.updating:
            h += new
        worker.update(x, h)
