"""The context of a non-blocking all-reduce between GPUs."""

from collections.abc import Callable

from dsgd_bench.fabric.base import Wait


class PendingAverage:
    """Calls `start` on entry, and the function that it returns on any exit."""

    def __init__(self, start: Callable[[], Wait]) -> None:
        self._start = start

    def __enter__(self) -> None:
        self._wait = self._start()

    def __exit__(self, *_: object) -> None:
        self._wait()
