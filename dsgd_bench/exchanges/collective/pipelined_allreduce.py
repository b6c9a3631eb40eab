"""All-reduces of consecutive gradients, each overlapped with the next gradient."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager

from dsgd_bench.arrays import Array, on_gpu
from dsgd_bench.exchanges.collective.bucketed_allreduce import (
    nonblocking_reduction,
    split_evenly,
)
from dsgd_bench.exchanges.shared_memory_sum import all_share_memory
from dsgd_bench.exchanges.wire_format import check_range
from dsgd_bench.fabric.base import Fabric

MIN_PIECE_BYTES, MAX_PIECES = 2**17, 32
"""Limits of the concurrent all-reduces in which a single chunk travels. One all-reduce
alone leaves a link idle whenever it changes partners and the next one is late."""


class PipelinedAllReduce:
    """Two gradient buffers: one is written while the other is all-reduced in chunks.

    A chunk of the new gradient departs as soon as that chunk of the previous gradient
    has arrived and been used, so the links stay busy during the arithmetic. The
    constructor is collective, and the caller must `drain` the last all-reduce.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    like : array of shape (dim,)
        Template for a gradient.
    chunks : int
        Number of parts in which the caller uses a gradient.
    may_sum : bool
        Whether the caller can multiply by `scale` at no cost.

    Attributes
    ----------
    gradient : array of shape (dim,)
        The buffer for the next gradient; `rotate` rebinds it.
    total : array of shape (dim,)
        The other buffer, in which the previous gradients of all ranks are combined.
    scale : float
        The factor that turns `total` into their mean.
    """

    def __init__(
        self, fabric: Fabric, like: Array, chunks: int, *, may_sum: bool
    ) -> None:
        self._fabric = fabric
        self._reducing: Callable[[Array], AbstractContextManager[None]]
        self._reducing, self.scale = nonblocking_reduction(fabric, may_sum=may_sum)
        self.gradient, self.total = fabric.zeros_like(like), fabric.zeros_like(like)
        self._pieces = 1
        if all_share_memory(fabric):  # there is no link to keep busy
            chunks = 1
        elif chunks == 1 and not on_gpu(like):
            self._pieces = min(max(like.nbytes // MIN_PIECE_BYTES, 1), MAX_PIECES)
        self._parts = split_evenly(0, like.size, min(chunks, like.size))
        self._pending: list[list[AbstractContextManager[None]]] = []
        self._staleness = 0

    @property
    def in_flight(self) -> bool:
        """Whether `total` is being all-reduced; constant during `rotate`."""
        return bool(self._pending)

    def average_now(self) -> Array:
        """Replace `gradient` by its mean over all ranks, blocking, and return it."""
        self._fabric.average(self.gradient)
        self._fabric.ledger.staleness = 0
        return self.gradient

    def rotate(self, staleness: int) -> Iterator[slice]:
        """Yield each chunk once it is complete in `total`, then send it of `gradient`.

        Afterwards the buffers have changed roles. `staleness` is the number of global
        updates that the model of `gradient` will lack when their mean is applied.
        """
        started = []
        for index, part in enumerate(self._parts):
            if self._pending:
                self._finish(index)
            yield part
            pieces = split_evenly(part.start, part.stop, self._pieces)
            started.append([self._reducing(self.gradient[piece]) for piece in pieces])
            for reduction in started[-1]:
                reduction.__enter__()
        self.gradient, self.total = self.total, self.gradient
        self._pending, self._staleness = started, staleness

    def drain(self) -> Array:
        """Complete the all-reduce in flight, and return the mean."""
        for index in range(len(self._pending)):
            self._finish(index)
        self._pending = []
        self.total *= self.scale
        return self.total

    def _finish(self, index: int) -> None:
        for reduction in self._pending[index]:
            reduction.__exit__(None, None, None)
        check_range(self._fabric, self.total[self._parts[index]])
        self._fabric.ledger.staleness = self._staleness
