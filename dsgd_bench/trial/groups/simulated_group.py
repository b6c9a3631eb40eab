"""A simulated worker of several ranks, which one process computes in turn.

As on MPI, the leader broadcasts its model before every gradient, and the members'
gradients are reduced to the leader in buckets. With `NetworkSpec.overlap_in_groups`,
both transfers are pipelined with the computation, whatever the problem's layers.

Problems whose loss may couple the samples of a batch (batch normalization, PyTorch and
plug-ins) compute one gradient per rank; the others compute one for the whole group.
"""

from typing import cast
from weakref import WeakKeyDictionary

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import VirtualFabric
from dsgd_bench.fabric.virtual.group_link import SimulatedGroupLink
from dsgd_bench.problems.base import Problem, ReadyCallback
from dsgd_bench.problems.registry import is_separable
from dsgd_bench.spec.trial import FORWARD_FRACTION, Trial
from dsgd_bench.trial.groups.group_buckets import EVERY_PART, GroupLeader, bucket_length
from dsgd_bench.trial.shared_state import SharedState

_scratch: WeakKeyDictionary[Problem, Array] = WeakKeyDictionary()
"""A member's gradient. Workers share it, as no virtual time passes while it is used."""


class SimulatedGroupWorker(GroupLeader):
    """A `GroupLeader` that adds the simulated cost of transfers within its group."""

    def __init__(
        self,
        trial: Trial,
        problem: Problem,
        fabric: Fabric,
        state: CheckpointState | None = None,
        shared: SharedState | None = None,
    ) -> None:
        super().__init__(trial, problem, fabric, state, shared)
        self._link = SimulatedGroupLink(
            cast(VirtualFabric, fabric), (1 - FORWARD_FRACTION) / self._accumulation
        )
        self._problem_spec = trial.problem
        self._is_pipelined = bool(trial.network and trial.network.overlap_in_groups)
        self._slices = 1 if is_separable(trial.problem) else trial.ranks_per_worker
        if self._slices > 1:
            self._batcher = None  # it would take the group's batch in one pass
            if problem not in _scratch:
                _scratch[problem] = problem.initial()

    def _compute(
        self,
        step: int,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Average the gradients of the ranks' slices, unless one call is the same."""
        if self._slices == 1:
            return super()._compute(step, x, indices, out, ready)
        own, *others = indices.reshape(self._slices, -1)
        parts: list[slice] = []
        loss = super()._compute(step, x, own, out, parts.append if ready else None)
        gradient = _scratch[self.problem]
        for rank, batch in enumerate(others, self._mpi_rank + 1):
            if self._set_step is not None:
                self._set_step(rank, step)
            loss += self.problem.gradient(x, batch, gradient)
            out += gradient
        out /= self._slices
        if ready is not None:
            for part in parts:
                ready(part)
        return loss / self._slices

    def _begin(
        self, x: Array, ready: ReadyCallback | None
    ) -> tuple[SimulatedGroupLink, int]:
        forward = FORWARD_FRACTION * self._seconds(self._gradients[0])
        self._link.broadcast(x, forward / self._accumulation)
        if ready is not None:
            return self._link, EVERY_PART
        if self._is_pipelined:
            self._link.pipeline_from_now()
            return self._link, x.size
        scale = self.fabric.ledger.traffic.scale
        return self._link, bucket_length(self._problem_spec, x, scale)

    def _abandon(self, x: Array, out: Array, report: ReadyCallback | None) -> None:
        """Do nothing: the next broadcast cancels the pending reductions."""
