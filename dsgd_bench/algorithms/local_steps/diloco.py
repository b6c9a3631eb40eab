"""DiLoCo, SlowMo, BMUF: local steps and an outer optimizer on the pseudo-gradient.

Workers take H local steps from a common model z; their mean pseudo-gradient d moves z:

    x_i  <-  x_i - lr g_i(x_i)                      H times, by the study's optimizer
    d    =   (1/n) sum_i (z - x_i)
    u    <-  mu u + d
    z    <-  z - a (d + mu u)                       with Nesterov; otherwise z - a u
    x_i  <-  z

    DiLoCo      every 50 to 500, outer_lr 0.7, outer_momentum 0.9, Nesterov
    SlowMo      every 12, outer_lr 1, outer_momentum 0.4 to 0.8, no Nesterov
    BMUF        outer_lr 1, outer_momentum about 1 - 1/n; with 0 it is Local SGD

A. Douillard et al., "DiLoCo", Algorithm 1 (arXiv:2311.08105); J. Wang et al., "SlowMo",
ICLR 2020 (arXiv:1910.00643); K. Chen and Q. Huo, "Scalable training of deep learning
machines by incremental block training", ICASSP 2016. SlowMo divides d by the learning
rate and multiplies u by it, which is equivalent for a constant rate.

Streaming DiLoCo (A. Douillard et al., arXiv:2501.18512, Algorithm 2) splits the model
into `fragments` whose outer steps are staggered, and completes each all-reduce `tau`
steps after starting it. A worker then keeps a fraction `alpha` of its local model, as
x_i <- (1 - alpha) z + alpha x_i. The inner optimizer's state stays local and persists.

Traffic      one all-reduce of the model every H steps, split into the fragments
Memory       six vectors (model, gradient, z, u, d, initial model); nine with a codec
Fixed point  same as `localsgd`
"""

from itertools import count

import numpy as np
from msgspec import structs

from dsgd_bench.algorithms import bounds, buffers
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, BoundInputs, Facts, Setup, one_per_period
from dsgd_bench.arrays import Array, SgdRule
from dsgd_bench.arrays.updates import ScratchPair, update
from dsgd_bench.exchanges import codecs
from dsgd_bench.exchanges.codecs import SPARSE_CODECS, CodecName, codec_settings
from dsgd_bench.exchanges.collective.fragments import (
    fragment_all_reduce,
    fragment_schedule,
)
from dsgd_bench.spec import ranges
from dsgd_bench.spec.search_space import Linear, Log, Momentum, SearchSpace


def compresses(setup: Setup) -> bool:
    """Return whether the pseudo-gradients are compressed."""
    return codec_settings(setup.settings)[0] != "none"


def search_space(setup: Setup) -> SearchSpace:
    """Return the settings to tune; the search limits H to a tenth of the run."""
    start = {"every": 8, "outer_lr": 1.0, "outer_momentum": 0.0}
    tuned = {
        "every": Log(1, 1024),
        "outer_lr": Log(0.2, 1.5),
        "outer_momentum": Momentum(scales="outer_lr"),
        "tau": Linear(0, 8),
        "fragments": Log(1, 16, maximum=64),
    }
    if codec_settings(setup.settings)[0] in SPARSE_CODECS:
        tuned["density"] = Log(0.005, 0.5, maximum=1.0)
    return SearchSpace(tuned, starts=[start])


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound for an all-reduce every H steps, overlapped if `tau` > 0."""
    ratio = codecs.compressed_fraction(*codec_settings(case.setup.settings), case.dtype)
    late = case.setup.settings["tau"] > 0
    bound = bounds.deferred_all_reduce if late else bounds.periodic_all_reduce
    return bound(structs.replace(case, model=ratio * case.model))


@algorithm(
    "diloco",
    Facts(
        display_name="DiLoCo",
        paper="arXiv:2311.08105, Algorithm 1",
        traits={"synchronous"},
        vectors=lambda setup: 9 if compresses(setup) else 6,
        gpu_vectors=lambda s: (
            7 if compresses(s) else 4 if s.settings["tau"] or s.settings["alpha"] else 3
        ),
        outer_vectors=2,
        waits_for="all",
        models_sent=lambda s: (0, 4 / s.every) if compresses(s) else one_per_period(s),
        traffic="all-reduce",
        bound=lower_bound,
        all_reduced=lambda setup: float(not compresses(setup)),
        max_skew=lambda setup: setup.every + min(setup.settings["tau"], setup.every),
        overlapped_form_of="allreduce",
        fragments=lambda setup: setup.settings["fragments"],
        delay=lambda setup: min(setup.settings["tau"], setup.every - 1),
        claims={"absorbs-delays"},
        checked_with={"every": 2, "outer_lr": 1.0, "outer_momentum": 0.0},
        search_space=search_space,
        elementwise=True,
        sixteen_bit=True,
        rescuable=True,
        isolating={"alpha": 1.0},
    ),
)
def diloco(  # noqa: PLR0913 (every setting is an argument)
    x: Array,
    worker: Worker,
    *,
    every: ranges.PositiveInt = 50,
    outer_lr: ranges.PositiveFloat = 0.7,
    outer_momentum: ranges.FractionBelowOne = 0.9,
    nesterov: bool = True,
    fragments: ranges.SmallPositiveInt = 1,
    tau: ranges.NonNegativeInt = 0,
    alpha: ranges.Fraction = 0.0,
    codec: CodecName = "none",
    density: ranges.Fraction = 0.01,
) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    every : int
        Steps H between two outer steps.
    outer_lr : float
        Learning rate a of the outer optimizer.
    outer_momentum : float
        Momentum mu of the outer optimizer.
    nesterov : bool
        Whether the outer optimizer uses Nesterov instead of heavy-ball momentum.
    fragments : int
        Number of model fragments, each with an outer step every H steps.
    tau : int
        Steps that overlap with a fragment's all-reduce; capped at H - 1.
    alpha : float
        Fraction of its local model that a worker keeps; with 1 it trains alone.
    codec : str
        Compression of d, with error feedback as in `allreduce-compressed`.
    density : float
        Fraction of the elements that the sparsifying codecs `topk` and `stride` send.
    """
    g, scratch = buffers.gradient_buffer(worker, x), ScratchPair.like(x)
    keeps_model = bool(tau or alpha or codec != "none")
    d = buffers.outer_gradient(worker, x, keeps_model=keeps_model)
    z = buffers.outer_state(worker, "outer model", x)
    u = buffers.outer_state(worker, "outer velocity", x, is_zero=True)
    rule = SgdRule(outer_lr, outer_momentum, 0.0, nesterov)
    parts = buffers.model_fragments(worker, x, fragments)
    due, delay = fragment_schedule(x.size, parts, every), min(tau, every - 1)
    options = (codec, density), worker.state, delay
    with fragment_all_reduce(worker.fabric, d, parts, *options) as all_reduce:
        for k in count(worker.state.step + 1):
            yield x
            worker.gradient(x, out=g)
            worker.update(x, g)
            for fragment in due(k):
                own = x[fragment]  # CuPy would copy a second view of the output
                with worker.updating:
                    np.subtract(z[fragment], own, out=own if d is x else d[fragment])
                all_reduce.begin(fragment)
            for fragment in due(k - delay):
                all_reduce.finish(fragment)
                with worker.updating:
                    update(z[fragment], d[fragment], u[fragment], rule, scratch)
                    x[fragment] -= z[fragment]
                    x[fragment] *= alpha
                    x[fragment] += z[fragment]
