"""Strict mode's check that every thread flushes its RMA operations before it ends.

A completed request does not mean completion at the target. Open MPI's ``osc/ucx`` also
keeps a connection per thread, and can hang if a thread exits with work left on it.
"""

from collections import defaultdict
from weakref import WeakKeyDictionary

from greenlet import getcurrent, greenlet

from dsgd_bench.errors import FabricError


class UnflushedOperations:
    """The kind of each thread's last unflushed operation, by window and target.

    Attributes
    ----------
    helpers : mapping
        The helper thread whose task a greenlet runs. Other greenlets are main threads.
    """

    def __init__(self) -> None:
        self.helpers: WeakKeyDictionary[greenlet, object] = WeakKeyDictionary()
        self._kinds: dict[object, dict[tuple[object, int], str]] = defaultdict(dict)

    def of_current_thread(self) -> dict[tuple[object, int], str]:
        """Return the calling thread's operations, which the windows keep up to date."""
        return self._kinds[self.helpers.get(getcurrent(), getcurrent())]

    def check_exit(self, thread: object, rank: int) -> None:
        """Raise `FabricError` if an ending `thread` of `rank` has left an operation."""
        for (_, target), kind in self._kinds.pop(thread, {}).items():
            raise FabricError(
                f"a thread of rank {rank} ended before its RMA {kind} on rank {target} "
                f"was complete: call flush({target}) on the thread that started it"
            )
