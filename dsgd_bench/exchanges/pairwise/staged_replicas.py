"""AD-PSGD's replicas on GPUs, for windows that are in host memory.

The optimizer steps the replica on the GPU. The window holds a published copy, which
partners average under the usual locks, so an exchange needs neither the CPU nor the GPU
of its target. One model crosses the bus in each direction per step:

- The average is uploaded chunk by chunk, while later chunks are on the network. It
  includes every averaging that partners have made since the last step.
- The updated replica is downloaded during the next gradient. A helper thread then
  releases the lock, so no partner reads a copy that is torn or lacks an update.

The average is computed on the host. On the GPU it would double the traffic on the bus,
which would then also carry the partner's model in both directions.
"""

from collections import deque
from contextlib import nullcontext
from itertools import cycle

from dsgd_bench.arrays import Array, blocks, copy
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.exchanges.pairwise.replicas import (
    HISTORY,
    PIPELINE_DEPTH,
    STEP_UNIT,
    Partner,
    Replicas,
    Update,
)
from dsgd_bench.exchanges.wire_format import sixteen_bit
from dsgd_bench.fabric.base import Bus, Fabric, Wait
from dsgd_bench.fabric.columns import CategoryTimers

MIN_CHUNKS = 32
"""Fewest chunks of a large model, so that filling the pipeline takes little time."""


def create_replicas(
    fabric: Fabric, x: Array, update: Update, state: CheckpointState
) -> Replicas:
    """Create replicas for a caller that passes `x` as every ``out``; collective.

    The caller may only read `x`. See `Replicas` for the parameters.
    """
    if wire := sixteen_bit(fabric):
        from dsgd_bench.exchanges.sixteen_bit.replicas import SixteenBitReplicas

        return SixteenBitReplicas(wire, x, update, state)
    if bus := fabric.window_bus(x):
        return StagedReplicas(fabric, x, update, state, bus)
    return Replicas(fabric, x, update, state)


class StagedReplicas(Replicas):
    """`Replicas` that update `x` in place, and publish it over `bus`."""

    def __init__(
        self, fabric: Fabric, x: Array, update: Update, state: CheckpointState, bus: Bus
    ) -> None:
        from dsgd_bench.exchanges.pairwise.threaded_average import ThreadedAverage

        super().__init__(fabric, x, update, state)
        self._bus, self._average_block = bus, ThreadedAverage()
        # The simulator's cost model times the CPU's work itself.
        is_timed = fabric.kind != "virtual"
        self._on_host = self._ledger.time_staging() if is_timed else nullcontext()
        self._chunks = bus.chunks(x, min(MIN_CHUNKS, len(blocks(self._local))))
        # Between nodes, cache-sized blocks would be too small to share among cores.
        largest = x[self._chunks[0]]
        buffers = [bus.empty_pinned_like(largest) for _ in range(PIPELINE_DEPTH)]
        self._blocks[PIPELINE_DEPTH] = [
            (part, buffer[: part.stop - part.start])
            for part, buffer in zip(self._chunks, cycle(buffers))
        ]
        self._publisher = CommunicationThread(fabric)
        # empty during an overlapped averaging, when the gradient is reading `x`
        self._to_upload: deque[slice] = deque()
        self._uploads: list[Wait] = []

    def apply(self, g: Array, out: Array) -> None:
        timers = self._ledger.training
        self._wait_until_published(timers)
        self._locks.acquire(timers, self._rank)
        if self._words.memory.item(HISTORY) % STEP_UNIT != self._changes_read:
            self._uploads.append(self._bus.uploading(self._local, out))
        self._apply_and_publish(g, out)

    def average_and_apply(self, neighbor: Partner | None, g: Array, out: Array) -> None:
        if neighbor is None:
            self.apply(g, out)
            return
        self._to_upload.extend(self._chunks)
        neighbor, history = self._lock_and_average(neighbor, self._ledger.training)
        self._locks.release(self._ledger.training, neighbor)
        self._apply_and_publish(g, out)
        self._record_exchange(neighbor, history)

    def _lock_and_average(
        self, partner: Partner, timers: CategoryTimers
    ) -> tuple[int, int]:
        self._wait_until_published(timers)
        return super()._lock_and_average(partner, timers)

    def _average_models(self, neighbor: int, mapped: Array | None) -> float:
        """Average and upload in one pipeline, which all counts as transfer."""
        if mapped is not None:
            with self._on_host:
                super()._average_models(neighbor, mapped)
            self._upload_before(self._x.size)
            return 0.0
        models, depth = self._models, self._pipeline_depth(neighbor)
        for part, remote in self._fetch_replica(neighbor, self._blocks[depth], depth):
            with self._on_host:
                self._average_block(remote, self._local[part])
            models.put(self._local[part], neighbor, part)
            self._upload_before(part.stop)
        return 0.0

    def _upload_before(self, stop: int) -> None:
        """Start uploading the remaining chunks that end by the element `stop`."""
        while self._to_upload and self._to_upload[0].stop <= stop:
            part = self._to_upload.popleft()
            self._uploads.append(self._bus.uploading(self._local[part], self._x[part]))

    def _apply_and_publish(self, g: Array, x: Array) -> None:
        """Update the locked replica `x`, and pass its lock on to the publisher."""
        ledger, started = self._ledger, self._fabric.now()
        if self._uploads:
            self._uploads[-1]()  # they complete in order
            self._uploads.clear()
        # Unlike a transfer, they follow the gradient, so no accumulation hides them.
        ledger.training.update += self._fabric.now() - started
        with ledger.updating:
            self._update(x, g)
        self._count_update()
        self._publisher.begin(self._publish)

    def _publish(self, timers: CategoryTimers) -> None:
        if self._fabric.size > 1:
            started = self._fabric.now()
            self._bus.downloading(self._x, self._local)()
            timers.transfer += self._fabric.now() - started
        self._locks.release(timers, self._rank)

    def _wait_until_published(self, timers: CategoryTimers) -> None:
        started = self._fabric.now()
        self._publisher.join()
        timers.transfer += self._fabric.now() - started

    def close(self) -> None:
        self._publisher.join()
        self._publisher.close()
        self._average_block.close()
        if self._fabric.size == 1:  # nothing has been published
            copy(self._x, self._local)
        super().close()
