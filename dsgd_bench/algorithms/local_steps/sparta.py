"""SPARTA: local steps that each average a small fraction of the parameters.

Sparse parameter averaging is a strategy of EXO Gym (exo-explore/gym), which selects the
elements at random. This implementation uses strided slices, so that all elements are
averaged equally often. With `density` = 1/m, step k computes

    x_i      <-  x_i - lr g_i(x_i)
    x_i[e]   <-  (1/n) sum_j x_j[e]      for every element e = k mod m

Averaging all elements in every step gives Local SGD (arXiv:1805.09767) with H = 1.

Traffic      one all-reduce of 1/m of a model in every step
Memory       three vectors (model, gradient, initial model), and 1/m of a vector
Fixed point  same as `localsgd` with H = m
"""

from itertools import count

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, BoundInputs, Facts, Setup
from dsgd_bench.arrays import Array
from dsgd_bench.spec.ranges import Fraction
from dsgd_bench.spec.search_space import Log, SearchSpace


def models_sent(setup: Setup) -> float:
    """Return the fraction of a model that is sent in each step."""
    return 1.0 / stride(setup.settings["density"])


def stride(density: float) -> int:
    """Return the stride m between the elements that are averaged in one step."""
    return max(1, round(1 / max(density, 1e-9)))


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound for a gradient and a ring all-reduce of 1/m of the model."""
    seconds = (
        case.compute.max() + models_sent(case.setup) * bounds.ring_seconds(case).max()
    )
    return Bound(seconds, "t + 2(n-1)/n·M/(m·B)")


@algorithm(
    "sparta",
    Facts(
        display_name="SPARTA",
        paper="this suite; after EXO Gym's SPARTA",
        traits={"synchronous", "mean-preserving", "consensus"},
        vectors=3,
        gpu_vectors=2,
        waits_for="all",
        max_skew=1,
        models_sent=(0.0, 1.0),  # rounded up to whole elements, at most a full model
        traffic="all-reduce",
        bound=lower_bound,
        all_reduced=1.0,
        checked_with={"density": 0.5},
        search_space=SearchSpace(
            {"density": Log(0.005, 0.5, maximum=1.0)}, starts=[{"density": 0.2}]
        ),
    ),
)
def sparta(x: Array, worker: Worker, *, density: Fraction = 0.01) -> Steps:
    """Yield this worker's model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    density : float
        Fraction of the elements averaged per step; 1 is `localsgd` with H = 1.
    """
    g, m = np.zeros_like(x), stride(density)
    buffer = worker.fabric.zeros_like(np.zeros_like(x, shape=-(-x.size // m)))
    for k in count(worker.state.step):
        yield x
        worker.gradient(x, out=g)
        worker.update(x, g)
        selected = x[k % m :: m]
        buffer[: selected.size] = selected
        worker.fabric.average(buffer)
        selected[:] = buffer[: selected.size]
