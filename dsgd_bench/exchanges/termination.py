"""Termination without collectives: a shared gradient counter and a final step."""

import math
from collections.abc import Callable

import numpy as np

from dsgd_bench.exchanges.connections import connect_windows
from dsgd_bench.fabric.base import ANY_WORD, CollectiveResource, Fabric

REPORT_FRACTION = 0.01
"""Fraction of a gradient budget after which an asynchronous rank updates the count."""

COUNT_POLL_SECONDS = 1e-4
"""Polling interval in seconds while waiting for the shared count."""

COUNT, LAST_STEP = 0, 1
NEVER = np.iinfo(np.int64).max


class TerminationCounters(CollectiveResource):
    """The gradient counter and last-step word; construction and close are collective.

    Parameters
    ----------
    counted : int
        Gradients of all ranks that were counted before the run was resumed.

    Attributes
    ----------
    has_reached_limit : bool
        Whether it was this rank's report that took the total to the limit of `count`.
    latest_count : tuple of float and int
        The time of this rank's latest answered report, and the total at that time.
    """

    def __init__(self, fabric: Fabric, counted: int = 0) -> None:
        self.counted = counted
        self._fabric = fabric
        self.rank, self.size = fabric.rank, fabric.size
        self._words = fabric.words(2)
        self._words.memory[LAST_STEP] = NEVER
        self._words.memory[COUNT] = counted
        self._words.sync()
        self._known_total, self._reported, self._unreported = counted, 0, 0
        self._limit, self.has_reached_limit = math.inf, False
        self._reported_at, self.latest_count = 0.0, (0.0, counted)
        self._poll_total: Callable[[], int | None] | None = None
        connect_windows([self._words], [0, self.rank])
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
        self._unreported, self._limit = self._unreported + gradients, limit
        self._report()
        while (
            self._known_total < limit <= self._known_total + self.size * self._uncounted
        ):
            self._words.rest(self.rank, ANY_WORD, 0, COUNT_POLL_SECONDS)
            self._report()
        return self._known_total + self._uncounted

    @property
    def _uncounted(self) -> int:
        """Number of this rank's gradients that the last known total lacks."""
        return self._reported + self._unreported

    def _report(self) -> None:
        """Report new gradients, unless the previous update is still in flight."""
        if self._collect_total():
            self._reported_at = self._fabric.ledger.elapsed()
            self._poll_total = self._words.adding(self._unreported, 0, COUNT)
            self._reported, self._unreported = self._unreported, 0
            self._collect_total()

    def _collect_total(self) -> bool:
        """Store the new total if it has arrived; return whether none is pending."""
        if self._poll_total is not None and (total := self._poll_total()) is not None:
            self.has_reached_limit |= total - self._reported < self._limit <= total
            self._known_total, self._reported, self._poll_total = total, 0, None
            self.latest_count = self._reported_at, total
        return self._poll_total is None

    def announce(self, last_step: int) -> None:
        """Announce to every rank which step is the last.

        The step is exact only if one rank announces it. After two announcements of step
        0, `last_step` still differs from `NEVER`.
        """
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
        while not self._collect_total():
            self._words.rest(self.rank, ANY_WORD, 0, COUNT_POLL_SECONDS)
        self._fabric.barrier()
        self._words.free()
