"""Delay compensation: an estimate of a stale gradient at the current model.

S. Zheng et al., "Asynchronous stochastic gradient descent with delay compensation",
ICML 2017 (arXiv:1609.08326). A gradient g computed at `before` is extrapolated to x
with a diagonal approximation of the Hessian:

    g  <-  g + lambda g * g * (x - before)

The products are elementwise. lambda is either constant or adaptive:

    M       <-  m M + (1 - m) g * g
    lambda  =   lambda_0 / sqrt(M + 1e-7)
"""

from typing import Literal

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.updates import ScratchPair, compensate, compensate_adaptively
from dsgd_bench.exchanges.checkpoint_state import CheckpointState

CompensationKind = Literal["none", "constant", "adaptive"]


class DelayCompensation:
    """Delay compensation of gradients, in place and in one pass over memory.

    Parameters
    ----------
    like : array of shape (dim,)
        Template for the shape and dtype of a gradient.
    kind : str
        ``"none"``, ``"constant"`` or ``"adaptive"``.
    strength : float
        lambda, or lambda_0 in the adaptive variant; 0 disables compensation.
    memory : float
        Decay rate m of the running mean square M; 0 uses only the current g * g.
    state : CheckpointState, optional
        This rank's checkpoint state.
    """

    def __init__(
        self,
        like: Array,
        kind: CompensationKind,
        strength: float,
        memory: float = 0.0,
        state: CheckpointState | None = None,
    ) -> None:
        state = state or CheckpointState()
        self._strength = 0.0 if kind == "none" else strength
        self._memory = memory
        self._mean_square = (
            state.keep_numbered("mean square", np.zeros_like(like), portable=True)
            if kind == "adaptive"
            else None
        )
        self._scratch = ScratchPair.like(like)

    def __call__(self, g: Array, x: Array, before: Array) -> None:
        """Extrapolate the gradient `g` from `before` to `x`; all of shape (dim,)."""
        if not self._strength:
            return
        if self._mean_square is None:
            compensate(g, x, before, self._strength, self._scratch)
        else:
            rates = (self._strength, self._memory)
            compensate_adaptively(g, x, before, self._mean_square, rates, self._scratch)
