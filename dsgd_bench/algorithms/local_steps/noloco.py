"""NoLoCo: DiLoCo whose outer steps average with one random peer, without all-reduce.

J. Kolehmainen et al., "NoLoCo: No-all-reduce low communication training method for
large models" (arXiv:2506.10911). The rule follows the authors' code (gensyn-ai/noloco,
`SparseOptimizerC`). Each worker has its own outer model z_i. After H local steps, it
averages its model with its neighbors in a time-varying graph, by default random pairs:

    x_i  <-  x_i - lr g_i(x_i)                  H times, by the study's optimizer
    d_i  =   z_i - sum_j w_ij x_j
    u_i  <-  mu u_i + d_i;   z_i <- z_i - a u_i
    x_i  <-  z_i

The authors' code sends the outer model and the displacement from it, and adds their
means. Only the sum matters, so this implementation sends just the model. The outer
models converge to each other because d_i is measured from the worker's own z_i;
averaging only the displacements would leave them apart.

On a complete graph this is `diloco` with heavy-ball momentum. With a = 1, mu = 0 and
H = 1 it is `dpsgd-atc`. The inner optimizer's momentum stays local.

Traffic      one model to every neighbor (one peer by default) every H steps
Memory       five vectors (model, gradient, z, u, initial model), one more per neighbor,
             and one more with inner momentum
Fixed point  same as `localsgd`, but the models also differ after outer steps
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
)
from dsgd_bench.arrays import Array, SgdRule, copy
from dsgd_bench.arrays.updates import ScratchPair, update
from dsgd_bench.exchanges.gossip.mixer import create_mixer
from dsgd_bench.spec.ranges import (
    FractionBelowOne,
    GraphName,
    PositiveFloat,
    PositiveInt,
)
from dsgd_bench.spec.search_space import Log, Momentum, SearchSpace


def models_sent(setup: Setup) -> tuple[float, float]:
    """Return the range of models sent per step; with odd n, one worker is unpaired."""
    phases = setup.graph.phases if setup.graph else ()
    degrees = [len(targets) for phase in phases for targets in phase] or [0]
    return min(degrees) / setup.every, max(degrees) / setup.every


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound for a neighbor exchange after every H-th gradient."""
    seconds = (case.compute + bounds.gossip_seconds(case) / case.every).max()
    return Bound(seconds, f"t + {bounds.degree_factor(case)}M/(H·B)")


@algorithm(
    "noloco",
    Facts(
        display_name="NoLoCo",
        paper="arXiv:2506.10911",
        traits={"synchronous", "undirected"},
        vectors=5,
        waits_for="neighbors",
        models_sent=models_sent,
        traffic="neighbors",
        bound=lower_bound,
        max_skew=lambda setup: setup.every * dissemination_time(setup),
        changing_graphs=True,
        overlapped_form_of="dpsgd-atc",
        claims={"absorbs-delays"},
        checked_with={"every": 2, "outer_lr": 1.0, "outer_momentum": 0.0},
        search_space=SearchSpace(
            {
                "every": Log(1, 64),
                "outer_lr": Log(0.2, 1.5),
                "outer_momentum": Momentum(scales="outer_lr"),
            },
            starts=[{"every": 4}],
        ),
        elementwise=True,
        sixteen_bit=True,
    ),
)
def noloco(
    x: Array,
    worker: Worker,
    *,
    graph: GraphName = "one-peer-random",
    every: PositiveInt = 50,
    outer_lr: PositiveFloat = 0.7,
    outer_momentum: FractionBelowOne = 0.5,
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    graph : str
        Name in `dsgd_bench.graphs.GRAPHS`. A time-varying graph advances once per
        outer step.
    every : int
        Steps H between two outer steps.
    outer_lr : float
        Learning rate a of the outer optimizer.
    outer_momentum : float
        Momentum mu of the outer optimizer.
    """
    g = np.zeros_like(x)
    z = worker.state.keep("outer model", x.copy(), portable=True)
    u = worker.state.keep("outer velocity", np.zeros_like(x), portable=True)
    rule, scratch = SgdRule(outer_lr, outer_momentum, 0.0, False), ScratchPair.like(x)
    topology, step = worker.graph(graph), worker.state.step
    with create_mixer(worker.fabric, x, topology, step=step // every) as mixer:
        for k in count(step + 1):
            yield mixer.x
            worker.gradient(mixer.x, out=g)
            worker.update(mixer.x, g)
            if k % every == 0:
                mixer.mix()
                with worker.updating:
                    np.subtract(z, mixer.x, out=g)
                    update(z, g, u, rule, scratch)
                    copy(z, mixer.x)
