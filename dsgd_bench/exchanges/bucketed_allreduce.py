"""Bucketed all-reduce, overlapped with the backward pass."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from types import TracebackType

from dsgd_bench.arrays import Array
from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.base import Fabric


class BucketedAllReduce:
    """Context manager that averages a vector over all ranks in buckets, last first.

    A non-blocking all-reduce starts whenever `nbytes` bytes are ready. On exit, the
    remainder is started and all buckets are awaited. Every rank must report the same
    slices in the same order.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    x : Array
        The vector. Do not access a slice from when it is reported until the block ends.
    nbytes : int
        Size in bytes at which a bucket is full.
    """

    def __init__(self, fabric: Fabric, x: Array, nbytes: int) -> None:
        self._fabric, self._x, self._nbytes = fabric, x, nbytes
        self._pending: list[AbstractContextManager[None]] = []
        self._ready_from = self._started_from = x.size

    def __enter__(self) -> Callable[[slice], None]:
        """Return the callback that reports a slice as ready."""
        self._ready_from = self._started_from = self._x.size
        return self._mark_ready

    def _mark_ready(self, part: slice) -> None:
        if part.stop != self._ready_from:
            raise FabricError(
                f"elements {part.start} to {part.stop} of a gradient were reported as "
                f"ready, but the next slice must end at {self._ready_from}: a problem "
                "must report each slice exactly once, from the last to the first"
            )
        self._ready_from = part.start
        if (self._started_from - self._ready_from) * self._x.itemsize >= self._nbytes:
            self._start_bucket()

    def _start_bucket(self) -> None:
        bucket = self._fabric.averaging(self._x[self._ready_from : self._started_from])
        self._started_from = self._ready_from
        bucket.__enter__()
        self._pending.append(bucket)

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._ready_from = 0
        if exc_type is None and self._started_from > 0:
            self._start_bucket()
        pending, self._pending = self._pending, []
        for bucket in pending:
            bucket.__exit__(exc_type, exc, traceback)
