"""Communication on a helper thread, overlapped with the training thread's compute."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import CategoryTimers

CommunicationTask = Callable[[CategoryTimers], None]
"""A communication task, which adds its time to the timers that it is passed."""


class CommunicationThread:
    """A helper thread that runs one task at a time, with its own timers.

    The thread's time goes to `ledger.overlapped` and is not part of the step time. Time
    that the training thread spends waiting for it is part of the step, and the exchange
    that waits must record it.
    """

    def __init__(self, fabric: Fabric) -> None:
        self.now = fabric.now
        self._thread = fabric.helper()
        self._timers = fabric.ledger.overlapped
        self._needs_join = False
        self.running = False

    def begin(self, work: CommunicationTask) -> None:
        """Wait for the previous task, re-raising its exception, then start `work`."""
        self.join()
        self._needs_join = self.running = True
        self._thread.start(partial(self._run_task, work))

    def _run_task(self, work: CommunicationTask) -> None:
        try:
            work(self._timers)
        finally:
            self.running = False

    def join(self) -> None:
        """Wait for the last task, unless already joined, and re-raise its exception."""
        if self._needs_join:
            self._needs_join = False
            self._thread.join()

    def check(self) -> None:
        """Re-raise the exception of a failed task, if any, without waiting."""
        self._thread.check()

    def during(
        self, work: CommunicationTask, record_wait: Callable[[float], None]
    ) -> AbstractContextManager[None]:
        """Return a context manager that starts `work` on entry and joins it on exit.

        Parameters
        ----------
        work : callable
            The task that the helper thread runs during the block.
        record_wait : callable
            Called on exit to record the training thread's wait. Its argument is the
            start of that wait, in seconds on the fabric's clock.
        """
        return _OverlapContext(self, work, record_wait)

    def close(self) -> None:
        """Release the helper thread."""
        self._thread.close()


class _OverlapContext:
    """The context manager of `during`; a generator would add microseconds per step."""

    __slots__ = ("_overlapped", "_record_wait", "_work")

    def __init__(
        self,
        overlapped: CommunicationThread,
        work: CommunicationTask,
        record_wait: Callable[[float], None],
    ) -> None:
        self._overlapped, self._work, self._record_wait = overlapped, work, record_wait

    def __enter__(self) -> None:
        self._overlapped.begin(self._work)

    def __exit__(self, exc_type: object, exc: object, traceback: object) -> None:
        if exc_type in (None, GeneratorExit):  # after an error, the thread may not end
            started = self._overlapped.now()
            self._overlapped.join()
            self._record_wait(started)
