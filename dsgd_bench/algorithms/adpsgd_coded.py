"""Moniqua on AD-PSGD: models are averaged by their remainders, one or two bytes each.

Y. Lu and C. De Sa, "Moniqua: modulo quantized communication in decentralized SGD", ICML
2020 (arXiv:2002.11787). The modulo rule follows public code (epfml/powergossip). That
it holds for AD-PSGD is said in the abstract; the paper's text was not at hand. As
`adpsgd`, with a neighbor j that is drawn at random and a grid of 2^b steps d, as wide
as 2 theta:

    g          =  gradient of F at x_i, as it is now
    q_i, q_j   =  round(x_i / d), round(x_j / d)          modulo 2^b: all that is sent
    h          =  ((q_j - q_i) modulo 2^b, around 0) / 2, rounded down
    x_i        <- x_i + d h,   x_j <- x_j - d h           atomic at both ends
    x_i        <- x_i - lr g                              after averaging, on i alone

No state per neighbor is needed, and nothing is lost for good: what rounding leaves is
still in the difference of the next time. But models that meet must differ by less than
theta in every element, or they are driven apart.

In the public code both ends code and compute. Here exchanges are one-sided: worker i
reads q_j and writes q_j - h, and j takes h in before it applies its next gradient. If j
is so slow that others could move its model by more than b bits tell, one of them takes
in for j what there is, and so reads and writes the whole model once.

Traffic      one model each way per gradient, in short integers; seldom a whole one
Memory       three vectors (model, the one that was read, gradient), two of integers
Fixed point  as `adpsgd`, up to d
"""

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, Case, Facts, Setup
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.coded_replicas import CodedReplicas, Word
from dsgd_bench.spec.ranges import GraphName, Positive


def sent(setup: Setup) -> tuple[float, float]:
    """Return the least and the most: of a model in double and in single precision.

    At most every other time the model of a slow neighbor is sent as well, with another
    vector of integers.
    """
    word = setup.settings["word"]
    least = 1.0 if word == "whole" else np.dtype(word).itemsize / 8
    most = 1.0 if word == "whole" else 2 * least
    return least, most + (1 + most) / 2


def held(setup: Setup) -> int:
    """Return the vectors of a worker: three, and three of integers."""
    return {"whole": 6, "int16": 5, "int8": 4}[setup.settings["word"]]


def least_time(case: Case) -> Bound:
    """Compute, then move short integers from and to a random neighbor."""
    word = case.setup.settings["word"]
    share = 1.0
    if word != "whole":
        share = np.dtype(word).itemsize / np.dtype(case.dtype).itemsize
    seconds = bounds.pairwise(case, share, overlapped=False)
    return Bound(seconds, "max(t + c·M/B, 2c·M/B)")


@algorithm(
    "adpsgd-coded",
    Facts(
        paper="arXiv:2002.11787",
        traits={"asynchronous", "mean-preserving", "consensus", "undirected"},
        vectors=held,
        waits_for="none",
        models_sent=sent,
        traffic="pairs",
        staleness="gradients",
        bound=least_time,
        one_sided=True,
        in_turn=True,
        checked_with={"word": "whole", "theta": 16.0},
    ),
)
def adpsgd_coded(
    x: Array,
    worker: Worker,
    *,
    word: Word = "int16",
    theta: Positive = 1.0,
    graph: GraphName = "complete",
) -> Steps:
    """Yield this worker's model as it was read for each gradient.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm owns it from now on.
    worker : Worker
        This rank's gradient, optimizer, random stream and fabric.
    word : str
        What an element is on the wire; `whole` is an integer of its own length.
    theta : float
        By which models that meet may differ in an element; the smaller, the finer is
        the grid.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`.
    """
    g, state = np.zeros_like(x), worker.state
    neighbors = worker.neighbors(graph)
    with CodedReplicas(
        worker.fabric, x, worker.update, state, word=word, theta=theta
    ) as replicas:
        while True:
            yield x
            worker.gradient(x, out=g)
            replicas.average_and_apply(neighbors.draw(), g, out=x)
