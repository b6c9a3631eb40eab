"""The optimizer that all algorithms share: SGD with momentum, Adam and AdamW.

With gradient g, learning rate lr, momentum mu and weight decay wd:

    heavy ball   u <- mu u + (g + wd x);   x <- x - lr u
    Nesterov     u <- mu u + (g + wd x);   x <- x - lr (g + wd x + mu u)

as in I. Sutskever et al., ICML 2013, in the form that deep learning libraries use.
`lr` is always the step size of the average model with respect to the mean gradient.

The t-th update of Adam (D. P. Kingma and J. Ba, ICLR 2015, arXiv:1412.6980), where
d = g + wd x, or of AdamW (I. Loshchilov and F. Hutter, ICLR 2019, arXiv:1711.05101),
where d = g, is:

    m <- b1 m + (1 - b1) d;   v <- b2 v + (1 - b2) d^2
    x <- x - lr (m / (1 - b1^t)) / (sqrt(v / (1 - b2^t)) + epsilon)   - lr wd x in AdamW

The moments m and v are local to the rank that applies the update: each worker has its
own, and a parameter server has them for its part of the model.

Gradient clipping (R. Pascanu et al., ICML 2013, arXiv:1211.5063, Algorithm 1) is
applied first, and replaces g with c g:

    c = clip / |g| if |g| > clip, else 1

The clipped vector is the mean gradient in all-reduce and its variants, the synchronous
servers, `odsgd-colocated`, `rennala`, `malenia` and `ringleader`. An asynchronous
server clips each gradient, `dcasgd` after its delay compensation. `dsgt` clips its
gradient tracker, and all other algorithms clip each worker's own gradient.
"""

import math
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

import numpy as np

from dsgd_bench.algorithms.base import OptimizerUse
from dsgd_bench.arrays import AdamRule, Array, Scratch, SgdRule, updates
from dsgd_bench.exchanges.checkpoint_state import CheckpointState, PrefixedState
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.trial.schedule import lr_multiplier

STATE_PREFIX = "optimizer: "
"""Separates the names of the optimizer's saved arrays from the algorithm's."""


def clip_factor(g: Array, clip: float) -> float:
    """Return the clipping factor c; 1 for a non-finite norm, to show divergence."""
    return clip_factor_of_norm(updates.norm(g), clip) if clip else 1.0


def clip_factor_of_norm(norm: float, clip: float) -> float:
    """Return the clipping factor for a gradient whose norm is known."""
    return clip / norm if clip < norm < math.inf else 1.0


def _state_for(x: Array, state: Array, start: int = 0) -> Array:
    """Return the state of `x`, which may be a server's shard or a chunk of one."""
    return state if state.size == x.size else state[start : start + x.size]


class Optimizer:
    """Applies gradients to a model in place, in one pass over memory.

    Parameters
    ----------
    settings : OptimizerSpec
        Hyperparameters, and a schedule that `fit_to_budget` has returned.
    like : array of shape (dim,)
        A model, which determines shape and dtype.
    lr_scale : float
        Learning-rate multiplier for algorithms that apply each gradient individually
        instead of averaging them.
    state : CheckpointState, optional
        This rank's checkpointed state, if the trial may be stopped and resumed.

    Attributes
    ----------
    lr : float
        Current learning rate, set by `schedule`.
    use : OptimizerUse
        The properties on which an algorithm's update rule may depend.
    """

    def __init__(
        self,
        settings: OptimizerSpec,
        like: Array,
        lr_scale: float = 1.0,
        state: CheckpointState | None = None,
    ) -> None:
        state = PrefixedState(state or CheckpointState(), STATE_PREFIX, 0)
        self._settings = settings
        self.use = OptimizerUse(
            settings.kind,
            sgd=settings.kind == "sgd",
            momentum=bool(settings.momentum),
            weight_decay=bool(settings.weight_decay),
            clip=bool(settings.clip),
        )
        self._lr_scale = lr_scale
        self._constant = settings.schedule.is_constant
        self._velocity = (
            state.keep("velocity", np.zeros_like(like), portable=True)
            if settings.momentum
            else None
        )
        self._adam = settings.kind != "sgd"
        if self._adam:
            self._mean = state.keep("mean gradient", np.zeros_like(like), portable=True)
            self._square = state.keep("mean square", np.zeros_like(like), portable=True)
            self._updates = state.keep("updates", np.zeros(1, np.int64), portable=True)
        self._scratch = updates.ScratchPair.like(like)
        # A separate buffer, because `descend` may run during `update`.
        self._descend_scratch = Scratch(like)
        self.lr = settings.lr * lr_scale
        self.schedule(0.0)

    def schedule(self, epochs: float) -> None:
        """Set the learning rate after `epochs`, counted over all ranks."""
        if not self._constant:
            s = self._settings
            self.lr = s.lr * lr_multiplier(s.schedule, epochs, s.lr) * self._lr_scale

    @property
    def learning_rates(self) -> list[tuple[slice, float]]:
        """The whole model, with its learning rate."""
        return [(slice(None), self.lr)]

    @property
    def sgd_rule(self) -> SgdRule | None:
        """The current rule, for a fused kernel; None with Adam or clipping."""
        s = self._settings
        if not self.use.unclipped_sgd:
            return None
        return SgdRule(self.lr, s.momentum, s.weight_decay, s.nesterov)

    @property
    def velocity(self) -> Array | None:
        """The momentum buffer, for a fused kernel; None without momentum."""
        return self._velocity

    def current_rates(self) -> AbstractContextManager[None]:
        """Return a context, for one later use, that restores the current rate."""
        return self._at_rate(self.lr)

    @contextmanager
    def _at_rate(self, lr: float) -> Iterator[None]:
        later, self.lr = self.lr, lr
        yield
        self.lr = later

    @property
    def scales_exactly(self) -> bool:
        """Whether the `scale` of `update` gives the bits of a scaled gradient."""
        return (self._adam or self._velocity is not None) and not self._settings.clip

    def update(self, x: Array, g: Array, start: int = 0, scale: float = 1.0) -> None:
        """Apply one optimizer step to `x` in place, without modifying `g`.

        Without clipping, the gradient may be `scale` times `g`, and a step may be taken
        in chunks, in order; `start` is the index at which the chunk `x` begins.
        """
        s, u = self._settings, self._velocity
        lr = self.lr  # read once, since another thread may call `schedule`
        c = clip_factor(g, s.clip) if s.clip else scale
        if self._adam:
            rule = self._adam_rule(lr, advance=not start)._replace(scale=c)
            m, v = _state_for(x, self._mean, start), _state_for(x, self._square, start)
            updates.adam(x, g, m, v, rule, self._scratch)
            return
        if u is None:  # c g + wd x = c (g + wd / c x)
            updates.descend(x, g, c * lr, s.weight_decay / c, self._scratch.step)
            return
        momentum_rule = SgdRule(lr, s.momentum, s.weight_decay, s.nesterov, c)
        updates.update(x, g, _state_for(x, u, start), momentum_rule, self._scratch)

    def _adam_rule(self, lr: float, *, advance: bool) -> AdamRule:
        """Return the coefficients of Adam's current step, or of its next one."""
        s = self._settings
        t = self._updates.item(0) + advance
        self._updates[0] = t
        coupled = s.kind == "adam"
        return AdamRule(
            rate=lr / (1 - s.beta1**t),
            root=1 / math.sqrt(1 - s.beta2**t),
            beta1=s.beta1,
            beta2=s.beta2,
            epsilon=s.epsilon,
            decay=s.weight_decay if coupled else 0.0,
            keep=1.0 if coupled else 1 - lr * s.weight_decay,
        )

    def descend(self, x: Array, g: Array, scale: float = 1.0) -> None:
        """Compute ``x <- x - scale lr (g + wd x)`` in place, without momentum.

        `g` is not clipped. The momentum buffer is not used, so one thread may call this
        while another is in `update`.
        """
        decay = self._settings.weight_decay
        updates.descend(x, g, scale * self.lr, decay, self._descend_scratch)
