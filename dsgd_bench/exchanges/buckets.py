"""Bucketed all-reduce, overlapped with the backward pass."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from types import TracebackType

from dsgd_bench.arrays import Array
from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.base import Fabric


class Buckets:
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
        self._begun: list[AbstractContextManager[None]] = []
        self._ready_from = self._begun_from = x.size

    def __enter__(self) -> Callable[[slice], None]:
        """Return the callback that reports a slice as ready."""
        self._ready_from = self._begun_from = self._x.size
        return self._ready

    def _ready(self, part: slice) -> None:
        if part.stop != self._ready_from:
            raise FabricError(
                f"elements {part.start} to {part.stop} of a gradient were reported as "
                f"ready, but the next slice must end at {self._ready_from}: a problem "
                "must report each slice exactly once, from the last to the first"
            )
        self._ready_from = part.start
        if (self._begun_from - self._ready_from) * self._x.itemsize >= self._nbytes:
            self._begin()

    def _begin(self) -> None:
        bucket = self._fabric.averaging(self._x[self._ready_from : self._begun_from])
        self._begun_from = self._ready_from
        bucket.__enter__()
        self._begun.append(bucket)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._ready_from = 0
        if kind is None and self._begun_from > 0:
            self._begin()
        begun, self._begun = self._begun, []
        for bucket in begun:
            bucket.__exit__(kind, error, trace)
