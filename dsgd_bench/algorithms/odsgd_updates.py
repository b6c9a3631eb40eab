"""The updates of `odsgd` and `odsgd-colocated`, in one pass where the optimizer allows.

The built-in SGD without clipping exposes its rule and momentum, so that one kernel can
do all the arithmetic of a step. Any other optimizer needs several passes.
"""

from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

import numpy as np

from dsgd_bench.algorithms.base import Worker
from dsgd_bench.algorithms.own_update import own_update
from dsgd_bench.arrays import Array, SgdRule, finish, one_step_delay
from dsgd_bench.arrays.local_rule import LocalRule
from dsgd_bench.arrays.mixing import weighted_sum
from dsgd_bench.arrays.updates import ScratchPair
from dsgd_bench.exchanges.collective.pipelined_allreduce import PipelinedAllReduce
from dsgd_bench.exchanges.servers.delay_compensation import (
    CompensationKind,
    DelayCompensation,
)

UNFUSED_STREAMS = 10
"""Streams of two copies and the compensation, which precede an unfused local step."""

EXTRAPOLATION_STREAMS = 3
"""Two global models are read, and the local model is written."""


class LocalSettings(NamedTuple):
    """The settings of the local update; see `odsgd`."""

    local: CompensationKind
    local_lr: float
    strength: float
    memory: float
    uses_optimizer: bool = False


class LocalUpdate:
    """The update of a worker's local model `y` from the latest global model.

    Attributes
    ----------
    is_fused : bool
        Whether it takes one pass, and can be applied to a part of the model.
    earlier_rates : context manager
        Restores the learning rates of the last step, for a global update on this rank.
    """

    def __init__(self, worker: Worker, y: Array, settings: LocalSettings) -> None:
        self._worker, self._y, self._settings = worker, y, settings
        self._optimizer: Any = worker.optimizer
        kind, _, strength, memory, uses_optimizer = settings
        self._strength = 0.0 if kind == "none" else strength
        has_rule = worker.optimizer.sgd_rule is not None
        has_memory = kind == "adaptive" and memory > 0
        self.is_fused = has_rule and not (uses_optimizer or has_memory)
        self._scratch = ScratchPair.like(y)
        self.earlier_rates: AbstractContextManager[None] = nullcontext()
        if not self.is_fused:
            self._compensate = DelayCompensation(
                y, kind, strength, memory, worker.state
            )

    def __call__(self, g: Array, x: Array, previous: Array, spare: Array) -> None:
        """Compute the local model from `x`; `g` is kept and `spare` is overwritten."""
        worker, y, scale = self._worker, self._y, self._settings.local_lr
        if worker.size == 1:  # it is its own server
            self.earlier_rates = self._optimizer.current_rates()
        if self.is_fused:
            self._fused_step(g, x, previous, slice(0, y.size))
            return
        with worker.fabric.ledger.streaming(UNFUSED_STREAMS):
            np.copyto(spare, g)
            self._compensate(spare, x, previous)
            local_step = own_step if self._settings.uses_optimizer else sgd_step
            local_step(worker, x, spare, scale, out=y)

    def _fused_step(self, g: Array, x: Array, previous: Array, part: slice) -> None:
        y = self._y[part]
        with self._streaming(one_step_delay.LOCAL_STREAMS, y):
            one_step_delay.local_step(
                y, g[part], x[part], previous[part], self._rule(), self._scratch
            )
            finish(y)

    def _rule(self) -> LocalRule:
        settings, sgd = self._settings, self._optimizer.sgd_rule
        adaptive = settings.local == "adaptive"
        return LocalRule(
            settings.local_lr * sgd.lr, sgd.decay, self._strength, adaptive
        )

    def _streaming(self, streams: int, part: Array) -> AbstractContextManager[None]:
        ledger, share = self._worker.fabric.ledger, part.size / self._y.size
        ledger.updating.passes = share
        return ledger.streaming(streams * share)


class ColocatedUpdates(LocalUpdate):
    """The global update of `x` and the local update of `y`, both on one rank.

    A mean gradient arrives one step late. It is applied at the learning rate of the
    step that computed it, as on a server.
    """

    def __init__(
        self, worker: Worker, x: Array, y: Array, settings: LocalSettings
    ) -> None:
        self._extrapolates = not worker.optimizer.use.unclipped_sgd
        if self._extrapolates:  # it needs no mean square
            settings = settings._replace(local="none")
        super().__init__(worker, y, settings)
        self._x = x
        self._previous = worker.state.keep("previous global", x.copy(), portable=True)
        self._earlier_rule = SgdRule(0.0, 0.0)

    def remember_rates(self) -> None:
        """Keep the current learning rates for the next global update."""
        self.earlier_rates = self._optimizer.current_rates()
        if self.is_fused:
            self._earlier_rule = self._optimizer.sgd_rule

    def global_step(self, mean: Array) -> None:
        """Apply a mean gradient to the global model."""
        with self._worker.fabric.ledger.copying:
            np.copyto(self._previous, self._x)
        with self.earlier_rates:
            self._worker.update(self._x, mean)

    def synchronous_step(self, mean: Array) -> None:
        """Apply the current mean gradient to both models, as in the warm-up."""
        self.global_step(mean)
        with self._worker.fabric.ledger.copying:
            np.copyto(self._y, self._x)

    def step(self, pipeline: PipelinedAllReduce, part: slice) -> None:
        """Apply any mean that has arrived to a part, and compute its local model."""
        g, x, total = pipeline.gradient, self._x, pipeline.total
        if not self.is_fused:
            if pipeline.in_flight:
                self.global_step(total)
            if self._extrapolates:
                self._extrapolate()
            else:
                self(g, x, self._previous, spare=total)
        elif not pipeline.in_flight:
            self._fused_step(g, x, self._previous, part)
        else:
            y, u = self._y[part], self._optimizer.velocity
            vectors = x[part], total[part], (total if u is None else u)[part]
            rules = self._earlier_rule._replace(scale=pipeline.scale), self._rule()
            with self._streaming(one_step_delay.GLOBAL_AND_LOCAL_STREAMS, y):
                one_step_delay.global_and_local_step(
                    y, g[part], vectors, rules, self._scratch
                )
                finish(y)

    def _extrapolate(self) -> None:
        """Set the local model ahead of the global one, along the last global step."""
        y, ahead = self._y, self._settings.local_lr
        models = self._x, self._previous
        with self._streaming(EXTRAPOLATION_STREAMS, y):
            weighted_sum((1 + ahead, -ahead), models, y, self._scratch.step)
            finish(y)


def sgd_step(worker: Worker, x: Array, g: Array, scale: float, out: Array) -> None:
    """Compute the paper's local update, ``out <- x - scale lr g``."""
    np.copyto(out, x)
    worker.descend(out, g, scale)


def own_step(worker: Worker, x: Array, g: Array, scale: float, out: Array) -> None:
    """Set `out` to `x` plus `scale` times the worker's own update."""
    own_update(worker, x, g, out)
    out *= scale
    out += x
