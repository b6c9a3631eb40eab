"""The average within a worker of several ranks, during the backward pass.

Members stage their gradients in shared memory, and publish how far they have come. The
leader averages the parts that all ranks have staged. No rank waits for another before
``step()``, because a backward pass need not be followed by one.
"""

from collections.abc import Callable

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.fabric.columns import CategoryTimers
from dsgd_bench.fabric.mpi.group import RankGroup
from dsgd_bench.fabric.mpi.group_vectors import SharedGroupVectors
from dsgd_bench.fabric.mpi.node_memory import SharedSegment
from dsgd_bench.pytorch.overlap.staging import BackOff, GradientStager
from dsgd_bench.pytorch.parameters.model import LocalModel

STAGED, IS_STALE = 0, 1
"""A member's words: its number of staged parameters, and whether it staged anew."""


class MemberGradient:
    """A member's part of `StagedGroupGradient`; creation and `close` are collective."""

    def __init__(self, group: RankGroup, model: LocalModel) -> None:
        self._words = SharedSegment(group.fabric.comm, 2, np.int64)
        self._stager = GradientStager(model, group.vectors.gradient)
        self._stager.on_staged = self._publish
        self._count, self._back_off = len(model.parameters), BackOff()

    def _publish(self) -> None:
        self._words.sync()  # the gradients must be visible before their number
        self._words.local[STAGED] = self._count - self._stager.first

    def complete(self) -> None:
        """Stage the current gradient, before the group meets for a step."""
        is_stale = self._stager.is_stale()
        if self._stager.first < self._count:
            self._back_off.record(has_failed=is_stale)
        if is_stale:
            self._stager.discard()
        self._stager.stage()
        self._words.local[IS_STALE] = is_stale
        self._publish()

    def begin_step(self) -> None:
        """Start the next step, before the leader shares its model."""
        self._stager.begin_step(is_active=self._back_off.allows_step())
        self._publish()

    def remove(self) -> None:
        """Remove the hooks."""
        self._stager.remove()

    def close(self) -> None:
        """Free the words."""
        self._words.free()


class StagedGroupGradient:
    """`StagedGradient` of a group, on its leader; the constructor is collective.

    `is_stale`, `stage` and `write` must follow the group's meeting for the step.

    Parameters
    ----------
    in_background : bool
        Whether a helper thread averages. Buckets would start later that way.
    """

    on_staged: Callable[[], None]

    def __init__(
        self,
        group: RankGroup,
        vectors: SharedGroupVectors,
        model: LocalModel,
        *,
        in_background: bool,
    ) -> None:
        self._group, self._vectors = group, vectors
        self._words = SharedSegment(group.fabric.comm, 2, np.int64)
        self._own = GradientStager(model, model.host_vector())
        self._own.on_staged = self._on_own_staged
        self.vector = model.host_vector()
        self._count = self.first = len(model.parameters)
        self._starts = [part.start for part in model.slices] + [self.vector.size]
        self._thread = CommunicationThread(group.leaders or group.fabric)
        self._in_background = in_background

    def _on_own_staged(self) -> None:
        if not self._in_background:
            self._average_staged()
            self.on_staged()
        elif not self._thread.running:
            self._thread.begin(self._average_in_background)

    def _average_in_background(self, timers: CategoryTimers) -> None:
        started = self._group.fabric.now()
        self._average_staged()
        timers.update += self._group.fabric.now() - started

    def _average_staged(self) -> None:
        staged = min(words.item(STAGED) for words in self._words.vectors[1:])
        self._average_from(max(self._own.first, self._count - staged))

    def _average_from(self, first: int) -> None:
        if first < self.first:
            part = slice(self._starts[first], self._starts[self.first])
            self._average(self._own.vector, self.vector, part)
            self.first = first

    def _average(self, own: Array, out: Array, part: slice) -> None:
        self._words.sync()
        with np.errstate(all="ignore"):  # divergence shows in the loss
            self._vectors.average_into(out, own, part)
        nbytes = (self._group.size - 1) * out[part].nbytes
        self._group.ledger.traffic.group_bytes += nbytes

    def begin_step(self, *, is_active: bool, out: Array | None = None) -> None:
        self._own.begin_step(is_active=is_active, out=out)

    def is_stale(self) -> bool:
        members = self._words.vectors[1:]
        return any(words[IS_STALE] for words in members) or self._own.is_stale()

    def stage(self) -> None:
        self._own.stage()
        with self._group.timed():
            self._thread.join()
            self._average_from(0)

    def write(self, out: Array) -> None:
        self._own.write(out)
        with self._group.timed():
            self._average(out, out, slice(None))

    def discard(self) -> None:
        self._thread.join()
        self._own.discard()
        self.first = self._count

    def remove(self) -> None:
        self._own.remove()

    def close(self) -> None:
        """Free the thread and the words; collective."""
        self._thread.close()
        self._words.free()
