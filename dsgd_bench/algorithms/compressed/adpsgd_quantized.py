"""Moniqua on AD-PSGD: modulo-quantized averaging, one or two bytes per element.

Y. Lu and C. De Sa, "Moniqua: modulo quantized communication in decentralized SGD", ICML
2020 (arXiv:2002.11787). The modulo rule was checked against third-party code for
synchronous gossip (epfml/powergossip); the asynchronous form could not be checked
against the paper's text or its authors' code. As in `adpsgd`, j is a random neighbor.
The quantization grid has 2^b levels with spacing d, and spans 2 theta:

    g          =  gradient of F at the current x_i
    q_i, q_j   =  round(x_i / d), round(x_j / d)          modulo 2^b; the only data sent
    h          =  ((q_j - q_i) modulo 2^b, centered on 0) / 2, rounded down
    x_i        <- x_i + d h,   x_j <- x_j - d h           atomic on both workers
    x_i        <- x_i - lr g                              after averaging, on i only

The method needs no per-neighbor state, and rounding errors are not lost: they remain in
the difference of the next exchange. However, two models must differ by less than theta
in every element, or averaging drives them apart.

The third-party code rounds stochastically, widens the span beyond 2 theta to allow for
the rounding error, and lets both workers encode and compute. Here rounding is to the
nearest level, and the exchange is one-sided: worker i reads q_j and writes back
q_j - h, and j applies h to its model before its next update. If j is so slow that the
pending changes could overflow b bits, another worker applies them on its behalf, which
takes one read and one write of j's full model.

Traffic      one quantized model in each direction per gradient; rarely a full model
Memory       three vectors (model, model copy, gradient) and two integer vectors
Fixed point  same as `adpsgd`, up to d
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, BoundInputs, Facts, Setup
from dsgd_bench.algorithms.partners import PartnerChoice, choose_partners
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.pairwise.quantized_replicas import (
    QuantizedReplicas,
    RemainderType,
)
from dsgd_bench.spec.ranges import GraphName, PositiveFloat
from dsgd_bench.spec.search_space import Log, SearchSpace


def models_sent(setup: Setup) -> tuple[float, float]:
    """Return the range of models sent, from a float64 model to a float32 model.

    In at most every second exchange, a slow neighbor's full model and a second integer
    vector are transferred as well.
    """
    word = setup.settings["word"]
    low = 1.0 if word == "whole" else np.dtype(word).itemsize / 8
    high = 1.0 if word == "whole" else 2 * low
    return low, high + (1 + high) / 2


def worker_vectors(setup: Setup) -> int:
    """Return a worker's memory in models: three, plus three integer vectors."""
    return {"whole": 6, "int16": 5, "int8": 4}[setup.settings["word"]]


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound for a gradient followed by a quantized pairwise exchange."""
    word = case.setup.settings["word"]
    compression = 1.0
    if word != "whole":
        compression = np.dtype(word).itemsize / np.dtype(case.dtype).itemsize
    seconds = bounds.pairwise_step_time(case, compression, overlapped=False)
    return Bound(seconds, "max(t + c·M/B, 2c·M/B)")


@algorithm(
    "adpsgd-quantized",
    Facts(
        display_name="Moniqua on AD-PSGD",
        paper="arXiv:2002.11787",
        traits={"asynchronous", "mean-preserving", "consensus", "undirected"},
        vectors=worker_vectors,
        compression="quantized",
        waits_for="none",
        models_sent=models_sent,
        traffic="pairs",
        staleness="gradients",
        bound=lower_bound,
        one_sided=True,
        in_turn=True,
        checked_with={"word": "whole", "theta": 16.0},
        search_space=SearchSpace(
            {"theta": Log(0.25, 8.0)}, starts=[{"partner": "matching"}]
        ),
        elementwise=True,
    ),
)
def adpsgd_quantized(
    x: Array,
    worker: Worker,
    *,
    word: RemainderType = "int16",
    theta: PositiveFloat = 1.0,
    graph: GraphName = "complete",
    partner: PartnerChoice = "uniform",
) -> Steps:
    """Yield the copy of this worker's model at which each gradient is computed.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer, random stream and fabric.
    word : str
        Integer type of a transmitted element; `whole` is as wide as a model element.
    theta : float
        Bound on the elementwise difference between two models that are averaged. A
        smaller value gives a finer grid.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`.
    partner : str
        `uniform` draws a random neighbor, as in the paper. `matching` follows a
        schedule of matchings, so that workers seldom wait for a busy partner.
    """
    g, state = np.zeros_like(x), worker.state
    with (
        choose_partners(worker, graph, partner) as neighbors,
        QuantizedReplicas(
            worker.fabric, x, worker.update, state, word=word, theta=theta
        ) as replicas,
    ):
        replicas.connect(neighbors)
        while True:
            yield x
            worker.gradient(x, out=g)
            replicas.average_and_apply(neighbors.draw(), g, out=x)
