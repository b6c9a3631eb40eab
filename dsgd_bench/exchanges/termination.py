"""Termination without collectives: a shared gradient counter and a final step."""

import math
from collections.abc import Callable

import numpy as np

from dsgd_bench.fabric.base import Fabric, Resource

COUNT_SHARE = 0.01
"""Fraction of a gradient budget after which an asynchronous rank updates the count."""

SUM_POLL_SECONDS = 1e-4
"""Polling interval in seconds while waiting for the shared count."""

COUNT, LAST_STEP = 0, 1
NEVER = np.iinfo(np.int64).max


class Board(Resource):
    """The gradient counter and last-step word; construction and close are collective.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    counted : int
        Gradients of all ranks that were counted before the run was resumed.
    """

    def __init__(self, fabric: Fabric, counted: int = 0) -> None:
        self.counted = counted
        self._fabric = fabric
        self.rank, self.size = fabric.rank, fabric.size
        self._words = fabric.words(2)
        self._words.memory[LAST_STEP] = NEVER
        self._words.memory[COUNT] = counted
        self._words.sync()
        self._known, self._reported, self._fresh = counted, 0, 0
        self._sum: Callable[[], int | None] | None = None
        fabric.barrier()

    def count(self, gradients: int, limit: float = math.inf) -> int:
        """Add `gradients` to the global gradient counter, which rank 0 holds.

        The update is non-blocking. On a saturated link it queues behind model transfers
        and can take longer than a gradient, and only asynchronous algorithms use it. A
        rank blocks only if the total may have reached `limit` since the last known sum.

        Returns
        -------
        int
            The last known total, plus this rank's gradients since then.
        """
        self._fresh += gradients
        self._ask()
        while self._known < limit <= self._known + self.size * self._since:
            self._fabric.pause(SUM_POLL_SECONDS)
            self._ask()
        return self._known + self._since

    @property
    def _since(self) -> int:
        """Number of this rank's gradients that the last known total lacks."""
        return self._reported + self._fresh

    def _ask(self) -> None:
        """Report new gradients, unless the previous update is still in flight."""
        if self._is_known():
            self._sum = self._words.adding(self._fresh, 0, COUNT)
            self._reported, self._fresh = self._fresh, 0
            self._is_known()

    def _is_known(self) -> bool:
        """Store the new total if it has arrived; return whether none is pending."""
        if self._sum is not None and (known := self._sum()) is not None:
            self._known, self._reported, self._sum = known, 0, None
        return self._sum is None

    def announce(self, last_step: int) -> None:
        """Announce to every rank which step is the last; only one rank may do so."""
        word = slice(LAST_STEP, LAST_STEP + 1)
        # add to NEVER instead of a put: only accumulates are atomic with fetches
        change = np.array([last_step - NEVER], np.int64)
        for rank in range(self.size):
            self._words.accumulate(change, rank, word)
        for rank in range(self.size):
            self._words.flush(rank)

    def last_step(self) -> int:
        """Return the announced last step, or `NEVER`; this is a local read."""
        return self._words.read(self.rank, LAST_STEP)

    def close(self) -> None:
        """Free the window; collective."""
        while not self._is_known():
            self._fabric.pause(SUM_POLL_SECONDS)
        self._fabric.barrier()
        self._words.free()
