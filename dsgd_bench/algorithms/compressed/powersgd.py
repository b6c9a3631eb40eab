"""PowerSGD: AllReduce-SGD with low-rank gradient compression.

T. Vogels, S. P. Karimireddy and M. Jaggi, "PowerSGD: practical low-rank gradient
compression for distributed optimization", NeurIPS 2019, Algorithms 1 and 2
(arXiv:1905.13727). The matrix M_i is the gradient plus the error feedback e_i, and Q is
reused from the previous step (warm start). Every step computes

    P    <-  orthonormal columns of (1/n) sum_i M_i Q
    Q_i  =   M_i^T P;           Q  <-  (1/n) sum_i Q_i
    e_i  <-  M_i - P Q_i^T
    x    <-  x - lr P Q^T

Each weight tensor is a separate matrix, as in the paper. Biases, and weights whose
factors would be no smaller, are sent uncompressed in the all-reduce of P. A model
without matrices is folded into one square matrix, as in PyTorch's batched PowerSGD.
PyTorch computes e_i against P Q^T. That gives the same sum of all e_i and the same x,
but on non-IID data each e_i grows without bound. With `start`, this is therefore the
training of DDP's ``powerSGD_hook`` with ``min_compression_rate=1``.

Traffic      two all-reduces in every step, of r times the rows and r times the columns
             of all matrices
Memory       five vectors (model, gradient, M including e, product, initial model)
Fixed point  same as `allreduce`, up to the residuals in the e_i
"""

from math import sqrt

import numpy as np

from dsgd_bench.algorithms import bounds
from dsgd_bench.algorithms.base import Steps, Worker, algorithm
from dsgd_bench.algorithms.facts import Bound, BoundInputs, Facts
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.collective.low_rank_allreduce import (
    LowRankAllReduce,
    LowRankFactors,
)
from dsgd_bench.exchanges.collective.low_rank_buckets import low_rank_buckets
from dsgd_bench.spec.ranges import NonNegativeInt, SmallPositiveInt
from dsgd_bench.spec.search_space import Log, SearchSpace

FLOAT32_BYTES = 4
"""Bytes per model element that the lower bound assumes (float32)."""


def lower_bound(case: BoundInputs) -> Bound:
    """Return the bound for a gradient and two all-reduces of r sqrt(dim) elements.

    The factors of several layers are no smaller than those of one square matrix, but
    layers are sent uncompressed if that is less.
    """
    most = 2.0 if case.setup.settings["by_layer"] is False else 1.0
    side = sqrt(case.model / FLOAT32_BYTES)
    compression = min(2 * case.setup.settings["r"] / max(side, 1.0), most)
    compute, transfer = (
        case.compute.max(),
        compression * bounds.ring_seconds(case).max(),
    )
    if case.setup.settings.get("buckets"):
        return Bound(max(compute, transfer), "max(t, 2(n-1)/n·2r·sqrt(M)/B)")
    return Bound(compute + transfer, "t + 2(n-1)/n·2r·sqrt(M)/B")


def default_by_layer(worker: Worker) -> bool:
    """Return whether the model has matrices; a resumed run keeps its form.

    A state that does not record the form was saved under rule 1, as one matrix.
    """
    state = worker.state
    layered = "lost" not in state.saved and any(len(s) > 1 for s in worker.shapes)
    return bool(state.keep("by layer", np.array([layered], np.int64), portable=True)[0])


@algorithm(
    "powersgd",
    Facts(
        display_name="PowerSGD",
        paper="arXiv:1905.13727, Algorithm 1",
        traits={"synchronous", "identical"},
        vectors=5,
        compression="low-rank",
        waits_for="all",
        max_skew=1,
        models_sent=(0.0, 4.0),  # worst case: 2 model elements, 4 per factor
        traffic="all-reduce",
        all_reduced=1.0,
        warm_up=lambda setup: setup.settings.get("start", 0),
        bound=lower_bound,
        rule=2,
        earlier_rules={1: {"by_layer": False}},
        rule_of=lambda settings: 2 if settings.get("by_layer") is None else 1,
        search_space=SearchSpace({"r": Log(1, 8)}),
    ),
)
def powersgd(
    x: Array,
    worker: Worker,
    *,
    r: SmallPositiveInt = 4,
    by_layer: bool | None = None,
    buckets: NonNegativeInt = 0,
    start: NonNegativeInt = 0,
) -> Steps:
    """Yield the model before the first step and after every step.

    Parameters
    ----------
    x : array of shape (dim,)
        Initial model, equal on all ranks. The algorithm takes ownership of the array.
    worker : Worker
        Provides this rank's gradients, optimizer and fabric.
    r : int
        Rank of the approximation. At full rank this is `allreduce`.
    by_layer : bool, optional
        Whether to compress each weight matrix separately, or else the whole model as
        one square matrix. By default, true if the problem has matrices.
    buckets : int
        If positive, the layers are averaged during the backward pass, with the same
        updates. The buckets halve in size, down to the model's divided by this number.
    start : int
        Steps of uncompressed all-reduce before the compression starts. PyTorch's hook
        needs at least 2.
    """
    g, fabric = np.zeros_like(x), worker.fabric
    layered = default_by_layer(worker) if by_layer is None else by_layer
    parameters = worker.shapes if layered else ()

    def start_uncompressed() -> Steps:
        for _ in range(worker.state.step, start):
            yield x
            worker.gradient(x, out=g)
            fabric.average(g)
            worker.update(x, g)

    if buckets:
        factors = LowRankFactors(fabric, g, r, worker.state, parameters)
        with low_rank_buckets(fabric, g, factors, buckets) as averaging:
            yield from start_uncompressed()
            while True:
                yield x
                with averaging as ready:
                    worker.gradient(x, out=g, ready=ready)
                worker.update(x, g)
    mean = LowRankAllReduce(fabric, g, r, worker.state, parameters)
    yield from start_uncompressed()
    while True:
        yield x
        worker.gradient(x, out=g)
        mean.average(g)
        worker.update(x, g)
