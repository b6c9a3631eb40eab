"""Gossip-PGA: D-PSGD with periodic global averaging every H steps.

Y. Chen, K. Yuan, Y. Zhang, P. Pan, Y. Xu and W. Yin, "Accelerating gossip SGD with
periodic global averaging", ICML 2021 (arXiv:2105.09080). With the mixing matrix w_ij of
a graph, all workers synchronously compute in every step

    x_i  <-  x_i - lr g_i(x_i)
    x_i  <-  (1/n) sum_j x_j         after every H-th step
    x_i  <-  sum_j w_ij x_j          after all other steps

H = 1 without momentum gives AllReduce-SGD, an infinite H gives `dpsgd-atc`, and a graph
without edges would give `localsgd`. Momentum buffers stay local.

Traffic      one model to every neighbor, every H-th step one all-reduce instead
Memory       three vectors (model, gradient, initial model), one more per neighbor
Fixed point  same as `dpsgd-atc`; the consensus distance shrinks as H decreases
"""

from itertools import count

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import (
    Bound,
    BoundInputs,
    Facts,
    Setup,
    dissemination_time,
    to_neighbors,
)
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.gossip.mixer import create_mixer
from dsgd_bench.exchanges.sixteen_bit.model_average import model_average
from dsgd_bench.spec.ranges import GraphName, PositiveInt
from dsgd_bench.spec.search_space import Log, SearchSpace


def models_sent(setup: Setup) -> float:
    """Return the mean models sent per step: H - 1 gossip steps and one all-reduce."""
    return ((setup.every - 1) * to_neighbors(setup) + 1.0) / setup.every


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound averaged over H - 1 gossip steps and one all-reduce step."""
    h, t = case.every, case.compute
    all_reduce = t.max() + bounds.ring_seconds(case).max()
    gossip = (t + bounds.gossip_seconds(case)).max()
    formula = f"t + ((H-1)·{bounds.degree_factor(case)}M/B + 2(n-1)/n·M/B)/H"
    return Bound(((h - 1) * gossip + all_reduce) / h, formula)


@algorithm(
    "gossip-pga",
    Facts(
        display_name="Gossip-PGA",
        paper="arXiv:2105.09080",
        traits={"synchronous", "mean-preserving", "consensus", "undirected"},
        vectors=3,
        waits_for="neighbors",
        models_sent=models_sent,
        traffic="neighbors",
        bound=lower_bound,
        max_skew=lambda setup: min(dissemination_time(setup), setup.every),
        all_reduced=lambda setup: 1.0 / (setup.every * models_sent(setup)),
        search_space=SearchSpace({"every": Log(1, 64)}),
        elementwise=True,
        sixteen_bit=True,
    ),
)
def gossip_pga(
    x: Array, worker: Worker, *, graph: GraphName = "ring", every: PositiveInt = 6
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`; weights are Metropolis-Hastings.
    every : int
        Steps H between two global averages.
    """
    g, average = np.zeros_like(x), model_average(worker.fabric, x)
    with create_mixer(worker.fabric, x, worker.graph(graph)) as mixer:
        for k in count(worker.state.step):
            yield mixer.x
            worker.gradient(mixer.x, out=g)
            worker.update(mixer.x, g)
            if (k + 1) % every == 0:
                average(mixer.x)
            else:
                mixer.mix()
