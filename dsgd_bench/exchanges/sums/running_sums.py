"""DASGD's replicas of a small model in shared memory, without threads or locks.

Each rank publishes the running sum of all its updates, in float64. In every step, a
rank adds to its replica whatever the other ranks' sums have gained since it last read
them. A read that overlaps a write sees some elements of an update, and the next read
sees the others. So no update is lost or applied twice, and none is acknowledged.
"""

from collections.abc import Callable
from typing import cast

import numpy as np

from dsgd_bench.arrays import Array, SgdRule, on_gpu
from dsgd_bench.arrays.summed_update import SummedVectors, summed_update
from dsgd_bench.arrays.updates import ScratchPair
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.connections import connect_windows
from dsgd_bench.exchanges.shared_memory_sum import all_share_memory
from dsgd_bench.exchanges.wire_format import sixteen_bit
from dsgd_bench.fabric.base import CollectiveResource, Fabric, check_vector

MAX_TOTAL_BYTES = 2**18
"""Largest size of all replicas together. Every step reads all sums, which up to this
size costs less than waking the threads of `SumReplicas`."""

GRADIENTS, MESSAGES = 0, 1
"""The counters that follow each rank's sum: its gradients, and its publications."""


def suits_running_sums(fabric: Fabric, x: Array) -> bool:
    """Return whether `RunningSums` can replace `SumReplicas`; equal on all ranks."""
    if fabric.kind != "mpi" or on_gpu(x) or sixteen_bit(fabric):
        return False
    return all_share_memory(fabric) and x.nbytes * fabric.size <= MAX_TOTAL_BYTES


class RunningSums(CollectiveResource):
    """The methods of `SumReplicas` that DASGD uses, with `x` as the replica.

    Attributes
    ----------
    unsent : int
        Number of local gradients that have not been published yet.
    """

    def __init__(self, fabric: Fabric, x: Array, state: CheckpointState) -> None:
        check_vector(x)
        self._fabric, self._ledger, self._x = fabric, fabric.ledger, x
        self._rank, size = fabric.rank, fabric.size
        self._others = [rank for rank in range(size) if rank != self._rank]
        # the total of the other ranks' sums at the previous read, and at this one
        self._seen, self._latest = np.full((2, x.size), 0.0)
        self._unsent_sum, self._arrived = np.zeros_like(x), np.zeros_like(x)
        self._scratch = ScratchPair.like(x)

        length = size * (x.size + 2)  # one table on rank 0, which one call adds up
        self._window = fabric.vectors(1 if self._rank else length, self._seen)
        connect_windows([self._window], [0])
        table = cast(Array, self._window.within_reach(0))[:length].reshape(size, -1)
        self._sums, self._counters = table[:, :-2], table[:, -2:].T

        self._included = self._initial_gradients = sum(fabric.gather(state.step))
        self._delivered = state.step
        self.unsent = self._received = 0

    def step(self, g: Array, u: Array | None, rule: SgdRule) -> None:
        """Apply SGD's update for `g`, add it to the sum, and add all arrivals."""
        gradients = self._read_arrivals()
        with self._ledger.updating:
            vectors = SummedVectors(self._x, g, u, self._unsent_sum, self._arrived)
            summed_update(vectors, rule, self.unsent > 0, self._scratch)
        self._count_update(gradients)

    def apply(self, update: Callable[[Array], None]) -> None:
        """Let `update` change the replica, add that to the sum, and add arrivals."""
        x, total = self._x, self._unsent_sum
        gradients = self._read_arrivals()
        with self._ledger.updating:
            np.subtract(x, total if self.unsent else 0.0, out=total)
            update(x)
            np.subtract(x, total, out=total)
            x += self._arrived
        self._count_update(gradients)

    def _read_arrivals(self) -> int:
        """Read the others' new updates; return the published gradients of all ranks."""
        started = self._fabric.now()
        # counted before the data is read, so the replica holds at least these
        gradients, messages = self._counters.tolist()
        self._window.sync()
        np.add.reduce(self._sums, axis=0, out=self._latest)
        self._latest -= self._sums[self._rank]
        np.subtract(self._latest, self._seen, out=self._seen)
        self._arrived[:] = self._seen
        self._seen, self._latest = self._latest, self._seen

        count = int(sum(messages) - messages[self._rank]) - self._received
        self._received += count
        self._ledger.traffic.received(count * self._x.nbytes, count)
        self._ledger.training.transfer += self._fabric.now() - started
        return int(sum(gradients))

    def _count_update(self, published_gradients: int) -> None:
        self.unsent += 1
        self._ledger.included = self._included
        self._included = self._initial_gradients + published_gradients + self.unsent

    def spread(self) -> None:
        """Publish the unsent updates."""
        if not self.unsent:
            return
        ledger, started = self._ledger, self._fabric.now()
        self._latest[:] = self._unsent_sum  # a sum of mixed types would allocate
        own = self._sums[self._rank]
        own += self._latest
        self._window.sync()
        self._counters[GRADIENTS, self._rank] += self.unsent
        self._counters[MESSAGES, self._rank] += 1
        self._delivered += self.unsent
        self.unsent = 0
        ledger.traffic.sent(len(self._others) * self._x.nbytes, len(self._others))
        ledger.exchanges.update(self._others)
        ledger.training.transfer += self._fabric.now() - started

    def record(self) -> None:
        """Record the gradients of this rank that all ranks can read."""
        self._ledger.delivered = self._delivered

    def close(self) -> None:
        """Publish the last updates, add those of all other ranks, and close."""
        self.spread()
        self._window.sync()
        self._fabric.barrier()
        self._window.sync()
        self._read_arrivals()
        self._x += self._arrived
        self.record()
        self._fabric.barrier()  # other ranks may still be reading
        del self._sums, self._counters  # no view may outlive the memory
        self._window.free()
