"""Bucketed all-reduce, overlapped with the backward pass."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from itertools import pairwise
from types import TracebackType
from typing import Self

from dsgd_bench.arrays import Array, copy
from dsgd_bench.errors import FabricError
from dsgd_bench.exchanges.wire_format import check_range, sixteen_bit
from dsgd_bench.fabric.base import Fabric


def split_evenly(start: int, stop: int, count: int) -> list[slice]:
    """Return `count` consecutive slices whose lengths differ by at most one."""
    ends = (start + (stop - start) * k // count for k in range(count + 1))
    return [slice(*pair) for pair in pairwise(ends)]


def nonblocking_reduction(
    fabric: Fabric, *, may_sum: bool
) -> tuple[Callable[[Array], AbstractContextManager[None]], float]:
    """Return a non-blocking all-reduce, and the factor that makes its result the mean.

    A fabric whose `averaging` divides in a separate pass over memory also offers
    ``summing``. It suits a caller that can fuse the factor into a pass of its own.
    """
    if may_sum and (summing := getattr(fabric, "summing", None)):
        return summing, 1 / fabric.size
    return fabric.averaging, 1.0


class GradientBuckets(ABC):
    """Context manager that averages a vector over all ranks in buckets, last first.

    Inside the block, call it with each slice that is ready; the call never waits for
    another rank. On exit, the remainder is started and all buckets are awaited. Every
    rank must report the same slices in the same order.

    Parameters
    ----------
    x : Array
        The vector. Do not access a slice from when it is reported until the block ends.
    state : sequence of Array
        The arrays that an average carries over to the next one, such as residuals.

    Attributes
    ----------
    ready_from : int
        Index of the first element that has been reported.
    piece_bytes : int
        If positive, a bucket of whole layers travels in pieces of about this size,
        whose all-reduces are pipelined. It must be the same on all ranks.
    """

    def __init__(self, x: Array, state: Sequence[Array] = ()) -> None:
        self._x, self._state = x, state
        self._saved: list[Array] = []
        self.piece_bytes = 0
        self.ready_from = self._started_from = x.size

    def __enter__(self) -> Self:
        self.ready_from = self._started_from = self._x.size
        return self

    def __call__(self, part: slice) -> None:
        """Report a slice as ready, and start the buckets that are full."""
        if part.stop != self.ready_from:
            raise FabricError(
                f"elements {part.start} to {part.stop} of a gradient were reported as "
                f"ready, but the next slice must end at {self.ready_from}: a problem "
                "must report each slice exactly once, from the last to the first"
            )
        self.ready_from = part.start
        self._start_buckets(is_last=False)

    def flush(self) -> None:
        """Start all remaining buckets."""
        self.ready_from = 0
        if self._started_from > 0:
            self._start_buckets(is_last=True)

    def save_state(self) -> None:
        """Prepare for `retract`, before the first slice is reported."""
        self._saved = self._saved or [array.copy() for array in self._state]
        for array, saved in zip(self._state, self._saved, strict=True):
            copy(array, saved)

    def retract(self) -> None:
        """Complete and discard the average, so that it can begin anew; collective."""
        self.flush()
        self._wait()
        for array, saved in zip(self._state, self._saved, strict=True):
            copy(saved, array)
        self.ready_from = self._started_from = self._x.size

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc_type is None:
            self.flush()
            self._wait()
            self._check()

    def _check(self) -> None:  # noqa: B027 (optional)
        """Check the mean. A retracted one is exempt: its gradient may be scaled."""

    @abstractmethod
    def _start_buckets(self, *, is_last: bool) -> None:
        """Start the full buckets, or else all, and lower `_started_from`."""

    @abstractmethod
    def _wait(self) -> None:
        """Wait until the vector holds the mean."""


class BucketedAllReduce(GradientBuckets):
    """`GradientBuckets` with a non-blocking all-reduce whenever `nbytes` are ready.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    x : Array
        The vector. Do not access a slice from when it is reported until the block ends.
    nbytes : int
        Size in bytes at which a bucket is full.
    may_sum : bool
        Whether the caller can multiply by `scale` at no cost.

    Attributes
    ----------
    scale : float
        The factor that turns the result into the mean; 1 unless `may_sum`.
    first_bytes : int
        If positive, the size at which the first bucket of an average is full.
    source : Array or None
        If set, the slices of the current average are in this vector. Each piece is
        copied as it starts, so the link does not wait for the copy of a large layer.
    """

    def __init__(
        self, fabric: Fabric, x: Array, nbytes: int, *, may_sum: bool = False
    ) -> None:
        super().__init__(x)
        self._reducing, self.scale = nonblocking_reduction(fabric, may_sum=may_sum)
        self._fabric, self._nbytes = fabric, nbytes
        self._pending: list[AbstractContextManager[None]] = []
        self.first_bytes = 0
        self.source: Array | None = None

    def _start_buckets(self, *, is_last: bool) -> None:
        start, stop = self.ready_from, self._started_from
        nbytes = (stop - start) * self._x.itemsize
        is_first = self.first_bytes and stop == self._x.size
        if nbytes < (self.first_bytes if is_first else self._nbytes) and not is_last:
            return
        self._started_from = start
        if sixteen_bit(self._fabric):
            nbytes = 2 * (stop - start)
        count = max(1, round(nbytes / self.piece_bytes)) if self.piece_bytes else 1
        for part in split_evenly(start, stop, count):
            if self.source is not None:
                copy(self.source[part], self._x[part])
            bucket = self._reducing(self._x[part])
            bucket.__enter__()
            self._pending.append(bucket)

    def _wait(self) -> None:
        for bucket in self._pending:
            bucket.__exit__(None, None, None)
        self._pending.clear()
        self.source = None

    def _check(self) -> None:
        check_range(self._fabric, self._x)
