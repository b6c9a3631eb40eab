"""The running average of a rank's weights, which is evaluated in place of its model.

The loss of SGD's iterates is noisy, so the step at which it meets a target is partly
luck. A mean over differing replicas removes some of that noise, which would favor
gossip. With ``measure.average_window``, every algorithm gets the same smoothing.

The average covers the trained parameters, without frozen ones or padding, and BatchNorm
statistics are estimated for it. Its update counts as ``snapshot`` time, but takes no
virtual time. It is part of a checkpoint, and a worker that returns after a failure
receives it with the model. The consensus distance is measured between the averages
during the run, and between the models at the end and at a pause for evaluation.
"""

import numpy as np

from dsgd_bench import arrays
from dsgd_bench.arrays import Array, updates
from dsgd_bench.arrays.local_rule import LocalRule
from dsgd_bench.arrays.one_step_delay import local_step
from dsgd_bench.exchanges.checkpoint_state import CheckpointState

STATE_NAME = "measure.average_window"
"""Prefix of the checkpoint arrays, which must differ from those of any algorithm."""


class RunningAverage:
    """The average ``a += (x - a) / (1 + window * step)`` of one rank's models.

    Its mean age is ``window / (1 + window)`` of the rank's steps. That is the same
    fraction of the time for a straggler, a server and any batch size. The algorithm
    never sees the average.

    Parameters
    ----------
    like : array of shape (dim,)
        A model without ballast, which determines shape, dtype and device.
    window : float
        The value of ``measure.average_window``.
    state : CheckpointState
        Keeps the average across stops, pauses and failures.

    Attributes
    ----------
    model : array of shape (dim,)
        The average so far, unless the latest one is in a snapshot.
    """

    def __init__(self, like: Array, window: float, state: CheckpointState) -> None:
        model, steps = np.zeros_like(like), np.zeros(1, np.int64)
        self.model: Array = state.keep(f"{STATE_NAME} model", model, portable=True)
        self._steps = state.keep(f"{STATE_NAME} steps", steps, portable=True).data
        self._window = window
        self._scratch = updates.ScratchPair.like(like)
        self._has_started = False
        self._latest = self.model

    def add(self, x: Array, snapshot: Array | None = None) -> None:
        """Add a yielded model; the first one of a segment precedes its steps.

        With a `snapshot` on the same device, the new average is written there instead
        of to `model`, which saves a copy. Only `add` may change it until `finish`.
        """
        earlier = self._latest
        self._latest = out = self.model if snapshot is None else snapshot
        is_in_place = out is earlier or (
            snapshot is not None and np.may_share_memory(out, earlier)
        )
        if self._has_started:
            self._steps[0] += 1
            weight = 1.0 / (1.0 + self._window * self._steps[0])
            # With a decay of -1, SGD's fused kernels compute a + weight * (x - a).
            if is_in_place:
                updates.descend(out, x, -weight, -1.0, self._scratch.step)
            else:
                rule = LocalRule(lr=-weight, decay=-1.0)
                local_step(out, x, earlier, earlier, rule, self._scratch)
            arrays.finish(out)  # the algorithm's threads may overwrite `x`
        elif not self._steps[0]:
            arrays.copy(x, out)
        elif not is_in_place:
            arrays.copy(earlier, out)
        self._has_started = True

    def finish(self) -> Array:
        """Return `model`, brought up to date; call this after the last step."""
        if self._latest is not self.model:
            arrays.copy(self._latest, self.model)
            self._latest = self.model
        return self.model
