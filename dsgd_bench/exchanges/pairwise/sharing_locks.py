"""Replica locks that let a worker update its replica before its second averaging.

If one averaging serves both workers, an early worker may find a partner whose replica
has just been averaged, and whose update is about to follow. Locking it would delay that
update by a whole transfer. A free lock word therefore tells how often the replica has
been averaged since its last update. After one averaging, other workers wait briefly for
the update. After more they do not, so a straggler causes one such wait per step.
"""

import math

from dsgd_bench.exchanges.pairwise.replicas import LOCK, ReplicaLocks
from dsgd_bench.fabric.base import BACK_OFF_SECONDS, Fabric, VectorWindow, WordWindow
from dsgd_bench.fabric.columns import CategoryTimers

UPDATED, AVERAGED, OVERDUE = 0, -(1 << 40), -(1 << 41)
"""Values of a free lock after no averaging, after one, and after several."""

PATIENCE_FRACTION = 0.25
"""Longest wait for a partner's update, as a fraction of the shortest averaging."""

POLL_FRACTION = 0.25
"""Pause between two attempts during that wait, as a fraction of its length so far."""


class SharingLocks(ReplicaLocks):
    """`ReplicaLocks` for `Replicas.sharing`; a single lock is taken for an update."""

    def __init__(self, fabric: Fabric, models: VectorWindow, words: WordWindow) -> None:
        super().__init__(fabric, models, words)
        self._free_values: dict[int, int] = {}  # of the held locks, once released
        self._waiting_since: float | None = None
        # A step contains an averaging, so it also bounds one that another rank started.
        self._shortest_averaging, self._updated_at = math.inf, fabric.now()

    def _try_lock(self, rank: int, *, is_pair: bool) -> int:
        expected = UPDATED
        while True:
            found = self._words.compare_and_swap(expected, self._token, rank, LOCK)
            if found == expected:
                self._free_values[rank] = found
                return 0
            is_free = found in (UPDATED, AVERAGED, OVERDUE)
            if not is_free or (found == AVERAGED and is_pair and self._is_patient()):
                return found
            expected = found

    def _is_patient(self) -> bool:
        patience = PATIENCE_FRACTION * self._shortest_averaging
        return self._waited() < patience < math.inf

    def _waited(self) -> float:
        if self._waiting_since is None:
            self._waiting_since = self._now()
        return self._now() - self._waiting_since

    def _wait_for(self, rank: int, holder: int, tries: int) -> None:
        if holder in (AVERAGED, OVERDUE):  # the word may never change
            pause = max(BACK_OFF_SECONDS[-1], POLL_FRACTION * self._waited())
            self._fabric.pause(min(pause, PATIENCE_FRACTION * self._shortest_averaging))
        else:
            super()._wait_for(rank, holder, tries)

    def release(self, timers: CategoryTimers, *ranks: int) -> None:
        now, self._waiting_since = self._now(), None
        if len(ranks) > 1:
            seconds = now - self._acquired_at
            for rank in ranks:
                # a lock that was handed over has no entry
                is_first = self._free_values.get(rank) == UPDATED
                self._free_values[rank] = AVERAGED if is_first else OVERDUE
        else:
            seconds, self._updated_at = now - self._updated_at, now
            self._free_values[ranks[0]] = UPDATED
        self._shortest_averaging = min(self._shortest_averaging, seconds)
        super().release(timers, *ranks)

    def _free_value(self, rank: int) -> int:
        return self._free_values.pop(rank)
