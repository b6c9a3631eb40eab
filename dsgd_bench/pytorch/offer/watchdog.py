"""The time limit of a measurement, which also holds if a loader or a rank hangs."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from torch import distributed

from dsgd_bench.pytorch import internals

LIMIT_SECONDS, COMPILING_SECONDS = 30, 900
"""The limit of a measurement, and that of the compilations which it does not count."""

POLL_SECONDS, EXIT_SECONDS = 0.25, 1.5
"""The interval of the checks, and the part of the limit that is left for the exit."""

LATE = f"its steps or its loader need more than the limit of {LIMIT_SECONDS} s"


class Watchdog:
    """A thread on each rank that calls `end` with the first failure of any rank.

    Attributes
    ----------
    seconds : float
        The time so far, without that in which any rank has compiled.
    compilations : int
        The compilations that this rank has begun.
    """

    def __init__(self, store: distributed.Store, end: Callable[[str], None]) -> None:
        self.seconds, self.compilations = 0.0, 0
        self._store, self._end = store, end
        self._done, self._lock = threading.Event(), threading.Lock()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Guard a block, whose thread may be stuck in a collective or in a loader."""
        thread = threading.Thread(target=self._watch, daemon=True)
        thread.start()
        try:
            with internals.on_compilation(self._begin_pause, self._end_pause):
                yield
        finally:
            self._done.set()
            thread.join()

    def give_up(self, reason: str) -> None:
        """End the measurement on this rank, and have the others follow."""
        with self._lock:
            self._done.set()
            with suppress(RuntimeError):  # rank 0 has ended, and its store with it
                reason = self._store.compare_set("failure", "", reason).decode()
            self._end(reason)

    def _begin_pause(self, *_: object) -> None:
        self.compilations += 1
        self._store.add("compiling", 1)

    def _end_pause(self, *_: object) -> None:
        self._store.add("compiling", -1)

    def _watch(self) -> None:
        start = previous = time.monotonic()
        while not self._done.wait(POLL_SECONDS):
            try:
                has_failure = self._store.check(["failure"])
                is_compiling = self._store.add("compiling", 0) > 0
            except RuntimeError:
                return self.give_up("the ranks have lost their store")
            now = time.monotonic()
            if not is_compiling or now - start > COMPILING_SECONDS:
                self.seconds += now - previous
            previous = now
            if has_failure or self.seconds > LIMIT_SECONDS - EXIT_SECONDS:
                return self.give_up(LATE)
        return None
