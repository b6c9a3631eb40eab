"""Snapshots of one rank's model, taken during a run and evaluated after it.

A rank copies its model at most once per interval of the time grid (`trace.grid`), into
memory that was allocated before the clock started. When that memory is full, the
snapshot of the lowest priority is replaced. The priority is the product of three terms:

- the spacing of the coarsest subgrid (every 2^k-th grid time) on which the snapshot is
  the first after a grid time, so that all ranks keep nearly the same times;
- the square root of its time, a compromise between constant relative and constant
  absolute resolution;
- `NEAR_TARGET_BOOST` while the rank's smoothed mini-batch loss is near the target loss,
  which concentrates snapshots around the crossing without evaluation or communication.
"""

import heapq
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import Array
from dsgd_bench.spec.trial import MeasureSpec
from dsgd_bench.trace import grid

EXTRA_BYTES, EXTRA_COUNT = 32 * 2**20, 1024
"""Limits up to which a trial with a target keeps more than `measure.snapshots`."""

NEAR_TARGET_BOOST = 8.0
"""Priority multiplier for snapshots near the target."""

NEAR_TARGET = (0.85, 1.3)
"""Range of the smoothed loss, relative to the target loss, that counts as near."""

NEAR_AVERAGED_TARGET = (0.85, 3.0)
"""The range for a running average, whose loss is below that of the mini-batches."""

SMOOTHING = 10.0
"""The mini-batch loss is averaged over about the last 1/`SMOOTHING` of all steps."""

REFRESH_FRACTION = 0.0025
"""Fraction of a rank's time that may be spent on refreshing the newest snapshot."""

COARSEST_LEVEL = 12
"""The coarsest subgrid has every 2^12-th grid time, a spacing longer than any run."""

OCTAVE_LEVEL = grid.TIMES_PER_OCTAVE.bit_length() - 1
"""Level of the subgrid whose times are the powers of two."""


@dataclass(order=True, slots=True)
class Snapshot:
    """A stored model's priority, time in seconds, step count and buffer row."""

    priority: float
    time: float
    steps: int = field(compare=False)
    slot: int = field(compare=False)


def snapshot_capacity(measure: MeasureSpec, model_bytes: int) -> int:
    """Return the maximum number of snapshots that a rank keeps."""
    if not measure.has_target:
        return measure.snapshots
    return max(measure.snapshots, min(EXTRA_COUNT, EXTRA_BYTES // model_bytes))


class Snapshots:
    """The snapshots of one rank.

    Parameters
    ----------
    like : array of shape (dim,)
        A model, which determines shape and dtype.
    capacity : int
        Maximum number of snapshots; at least 2.
    target_loss : float, optional
        Snapshots are denser where the mini-batch loss is near this value.
    duration : float, optional
        Seconds that the run will last, if known. Snapshots that would certainly be
        replaced later are then not taken at all.
    scarce : bool
        Whether memory limits the capacity. No subgrid coarser than the powers of two is
        then preferred, so that the few snapshots cover the end of the run evenly.
    averaged : bool
        Whether the models are running averages.
    grid_steps : bool
        Whether only the models of `grid.is_grid_step` are kept.
    """

    def __init__(  # noqa: PLR0913 (independent keyword options)
        self,
        like: Array,
        capacity: int,
        *,
        target_loss: float | None = None,
        duration: float | None = None,
        scarce: bool = False,
        averaged: bool = False,
        grid_steps: bool = False,
    ) -> None:
        self._memory = np.zeros((capacity, like.size), like.dtype)
        if self._memory.nbytes <= EXTRA_BYTES:
            self.prefault()
        self._coarsest = OCTAVE_LEVEL if scarce else COARSEST_LEVEL
        self._heap: list[Snapshot] = []
        self._newest: Snapshot | None = None
        self._index, self._due = -(2**COARSEST_LEVEL), -math.inf
        self._loss = 0.0
        target = math.nan if target_loss is None else target_loss
        low, high = NEAR_AVERAGED_TARGET if averaged else NEAR_TARGET
        self._near = (low * target, high * target)
        self._grid_steps = grid_steps
        # At least TIMES_PER_OCTAVE sqrt(duration) / p snapshots have priority > p, if
        # steps are short; an eighth of that leaves room for runs with few steps.
        self._min_priority = (
            grid.TIMES_PER_OCTAVE * math.sqrt(duration or 0.0) / capacity / 8
        )

    def prefault(self, count: int | None = None) -> None:
        """Touch the memory of `count` snapshots, or all, to avoid timed page faults."""
        self._memory[:count].fill(0.0)

    def record(
        self, x: Array, steps: int, time: float, loss: float, spent: float
    ) -> bool:
        """Copy a yielded model if it is needed; return whether it was copied.

        Parameters
        ----------
        time : float
            Seconds since its clock started.
        loss : float
            Mini-batch loss of the last step; NaN if there is none.
        spent : float
            Seconds spent on taking snapshots so far.
        """
        memory = self.reserve(steps, time, loss, spent)
        if memory is not None:
            arrays.copy(x, memory)
        return memory is not None

    def reserve(
        self, steps: int, time: float, loss: float, spent: float
    ) -> Array | None:
        """Like `record`, but return the memory to which the caller must write."""
        if steps and not math.isnan(loss):
            self._loss += min(1.0, SMOOTHING / steps) * (loss - self._loss)
        if self._grid_steps and not grid.is_grid_step(steps):
            return None
        if time > self._due:
            snapshot = self._newest = self._allocate(time)
        elif spent <= REFRESH_FRACTION * time:
            snapshot = self._newest
        else:
            return None
        if snapshot is None:
            return None
        snapshot.time, snapshot.steps = time, steps
        return self.model(snapshot)

    def _allocate(self, time: float) -> Snapshot | None:
        """Enter the grid interval of `time`; return its snapshot, if it gets one."""
        priority = self._enter_interval(time)
        heap = self._heap
        if priority < self._min_priority:
            return None
        if len(heap) < len(self._memory):
            slot = len(heap)
        elif priority > heap[0].priority:
            slot = heapq.heappop(heap).slot
        else:
            return None
        snapshot = Snapshot(priority, time, 0, slot)
        heapq.heappush(heap, snapshot)
        return snapshot

    def _enter_interval(self, time: float) -> float:
        """Advance to the grid interval of `time`; return its snapshot's priority."""
        if time <= 0.0:
            self._due = 0.0
            return math.inf
        index = grid.index_after(time)
        # the highest changed bit gives the coarsest subgrid that was crossed
        changed_bits = (index - 1) ^ (self._index - 1)
        level = min(changed_bits.bit_length() - 1, self._coarsest)
        level = self._coarsest if changed_bits < 0 else level
        self._index, self._due = index, grid.time_at(index)
        near = self._near[0] <= self._loss <= self._near[1]
        return math.ldexp(math.sqrt(time), level) * (NEAR_TARGET_BOOST if near else 1.0)

    @property
    def taken(self) -> list[Snapshot]:
        """The snapshots that are kept, in order of time."""
        return sorted(self._heap, key=lambda snapshot: snapshot.time)

    def model(self, snapshot: Snapshot) -> Array:
        """Return the model of a snapshot, as a view."""
        model: Array = self._memory[snapshot.slot]
        return model

    def pack(self) -> dict[str, NDArray[Any]]:
        """Return the snapshots as named arrays, for a checkpoint; models are a view."""
        taken = sorted(self._heap, key=lambda snapshot: snapshot.slot)
        return {
            "models": self._memory[: len(taken)],
            "moments": np.array(
                [(snapshot.steps, snapshot.time) for snapshot in taken]
            ),
            "priorities": np.array([snapshot.priority for snapshot in taken]),
            "loss": np.array([self._loss]),
        }

    def unpack(
        self, packed: Mapping[str, NDArray[Any]], step_middles: NDArray[np.float64]
    ) -> None:
        """Restore the snapshots of a checkpoint, as far as the capacity allows.

        Parameters
        ----------
        packed : mapping of str to array
            The result of `pack`. Checkpoints of formats 1 and 2 have no priorities and
            no reliable step counts. If the array of models owns its memory, that memory
            is taken over rather than copied.
        step_middles : array of shape (steps,)
            Time in seconds of the midpoint of each step so far.
        """
        times = packed["moments"][:, 1]
        self._loss = float(packed["loss"][0]) if "loss" in packed else 0.0
        stored = []
        for row in np.argsort(times, kind="stable").tolist():
            time = float(times[row])
            priority = self._enter_interval(time)
            if "priorities" in packed:
                priority = float(packed["priorities"][row])
            steps = int(np.searchsorted(step_middles, time))
            stored.append(Snapshot(priority, time, steps, row))
        kept = heapq.nlargest(len(self._memory), stored)
        models = np.require(packed["models"], self._memory.dtype, ["C", "O", "W"])
        for slot, snapshot in enumerate(sorted(kept, key=lambda s: s.slot)):
            models[slot], snapshot.slot = models[snapshot.slot], slot
        models.resize(self._memory.shape, refcheck=False)
        self._memory, self._heap = models, sorted(kept)
