"""A worker's own update: the change that its optimizer makes to a model.

Algorithms that were published for SGD apply -lr g in more than one place. They use
this update instead, so that every place receives the whole step, with its momentum. The
state of the optimizer stays local, and sees only the worker's own gradients.
"""

import numpy as np

from dsgd_bench.algorithms.base import OptimizerUse, Worker
from dsgd_bench.arrays import Array, finish


def optimizer_use(worker: Worker) -> OptimizerUse:
    """Return the properties of a worker's optimizer; plain SGD if it declares none."""
    return worker.optimizer.use


def own_update(worker: Worker, x: Array, g: Array, out: Array) -> None:
    """Set `out` to the change that ``worker.update(x, g)`` would make to `x`."""
    with worker.updating:
        np.copyto(out, x)
        worker.update(out, g)
        out -= x
        finish(out)


def add_update(x: Array, update: Array) -> None:
    """Add one or several results of `own_update` to a model, without timing."""
    x += update
