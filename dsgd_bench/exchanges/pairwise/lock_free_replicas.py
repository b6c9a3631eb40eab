"""Lock-free pairwise averaging of replicas, by accumulating half differences.

This is a variant of `replicas.Replicas`. An averaging uses RMA accumulate to add half
the difference of two models to one of them and subtract it from the other. Reads are
atomic fetches, and all writes are additions, so the sum of all replicas is conserved
under any interleaving. A torn read is detected, counted and retried.
"""

import numpy as np

from dsgd_bench.arrays import Array, Scratch, blocks
from dsgd_bench.arrays.mixing import scaled_difference
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.connections import connect_windows
from dsgd_bench.exchanges.pairwise.replicas import STEP_UNIT, ReplicaBase, Update
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import CategoryTimers

BEGUN, ENDED = 0, 1  # per-rank history words: changes begun, and changes completed

MAX_READ_ATTEMPTS = 3
"""Number of attempts to read a replica before a torn read is accepted."""


class LockFreeReplicas(ReplicaBase):
    """Replicas that exchange half differences without any lock.

    See `Replicas` for the parameters. Overlapping averagings do not give exact pairwise
    averages, so an algorithm built on this class has its own name. A rank in several
    concurrent averagings moves by the sum of their half differences: two ranks that
    pick each other swap models, and the hub of a star can diverge from its leaves.
    """

    HISTORIES = (BEGUN, ENDED)

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        update: Update,
        state: CheckpointState | None = None,
    ) -> None:
        self._before = prefaulted_like(x)
        self._after = prefaulted_like(x)
        super().__init__(fabric, x, update, state)
        # Two buffers: one difference is sent while the next block arrives. There is no
        # deeper prefetch, because an older block misses more concurrent averagings.
        self._differences = Scratch(self._local), Scratch(self._local)

    def read(self, out: Array) -> None:
        """Copy this rank's replica to `out`, retrying if it changes during the copy."""
        with self._ledger.updating:
            for _ in range(MAX_READ_ATTEMPTS):
                ended = self._words.read(self._rank, ENDED)
                unchanged = self._words.read(self._rank, BEGUN) == ended
                self._fetch_local(out)
                if unchanged and self._words.read(self._rank, BEGUN) == ended:
                    break
                self._ledger.counts["mixed_reads"] += 1
            self._changes_read = ended % STEP_UNIT

    def connect(self, neighbors: object, *, overlapped: bool = False) -> None:
        """Also connect to this rank's own replica, which is updated through RMA."""
        super().connect(neighbors, overlapped=overlapped)
        connect_windows([self._models], [self._rank])

    def apply(self, g: Array, out: Array) -> None:
        """Accumulate the update for `g` into the replica, then copy it to `out`."""
        whole = slice(0, self._after.size)
        with self._ledger.updating:
            self._fetch_local(self._before)
            self._after[:] = self._before
            self._update(self._after, g)
            np.subtract(self._after, self._before, out=self._after)
            changes = self._words.read(self._rank, ENDED) % STEP_UNIT
            self._ledger.changes = changes - self._changes_read
            self._words.add(STEP_UNIT + 1, self._rank, BEGUN)
            self._models.accumulate(self._after, self._rank, whole)
            self._models.flush(self._rank)
            self._words.add(STEP_UNIT + 1, self._rank, ENDED)
            self._steps += 1
        self.read(out)

    def _average(self, neighbor: int, timers: CategoryTimers) -> None:
        """x_i <- x_i + d, x_j <- x_j - d with d = (x_j - x_i) / 2, per element."""
        models, now = self._models, self._fabric.now
        started = now()
        arithmetic = 0.0
        pair = (self._rank, neighbor)
        words, history = self._words, 0
        for rank in pair:
            history = words.add(1, rank, BEGUN)
        for index, part in enumerate(blocks(self._local)):
            half, local = self._differences[index % 2][part], self._scratch[part]
            models.fetch(neighbor, part, out=half)
            models.fetch(self._rank, part, out=local)
            models.flush(neighbor)
            models.flush(self._rank)
            arithmetic -= now()
            scaled_difference(0.5, local, half)
            arithmetic += now()
            models.accumulate(half, self._rank, part)
            models.flush(self._rank)
            np.negative(half, out=half)
            models.accumulate(half, neighbor, part)
        models.flush(neighbor)
        for rank in pair:
            words.add(1, rank, ENDED)
        timers.update += arithmetic
        timers.transfer += now() - started - arithmetic
        self._ledger.exchanged(models.memory.nbytes, neighbor)
        self._record_age(history)

    def _fetch_local(self, out: Array) -> None:
        self._models.fetch(self._rank, slice(0, out.size), out=out)
        self._models.flush(self._rank)
