"""The timer of a rank's staging: copies between GPU and host, and the CPU's work."""

import threading
from collections.abc import Callable
from math import inf


class StagingTimer:
    """The time during which a rank stages any vector; concurrent work counts once.

    Any thread of a real rank enters it while it waits for a copy, or averages staged
    vectors. The simulator instead adds the intervals in which the bus or CPU is busy.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now, self._lock = now, threading.Lock()
        self._depth, self._started = 0, 0.0
        self._seconds, self._counted_until = 0.0, -inf

    def __enter__(self) -> None:
        with self._lock:
            if not self._depth:
                self._started = self._now()
            self._depth += 1

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._depth -= 1
            if not self._depth:
                self.add(self._started, self._now())

    def add(self, start: float, end: float) -> None:
        """Count the part of an interval that lies after all earlier intervals."""
        if end > self._counted_until:
            self._seconds += end - max(start, self._counted_until)
            self._counted_until = end

    def read(self) -> float:
        """Return the seconds of staging until now."""
        with self._lock:
            now = self._now()
            running = now - self._started if self._depth else 0.0
            return self._seconds + running - max(0.0, self._counted_until - now)
