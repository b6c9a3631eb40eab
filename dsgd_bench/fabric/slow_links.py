"""Software emulation of slow links, with added latency and limited bandwidth.

This wrapper works over any fabric and is meant for clusters whose network cannot be
reconfigured. Data still travels over the real network, and an operation completes when
both the real transfer and the emulated one have finished. Communication that would
overlap with computation on a real slow link also overlaps here.

A slow rank has one port per direction, and a slow pair has one link per direction. Each
serializes bytes at the bandwidth `rate`. A message then arrives after the latency
`seconds`, which does not occupy the port. A message occupies all ports on its path at
once, as with cut-through switching. An RMA operation is a request and a reply, one of
which has no payload, so the request of a get queues behind a put as on a real link.

Each rank knows only its own traffic through a port. Two-sided messages carry their
departure time, so their port contention is exact. RMA operations from different origins
to one slow target do not contend with each other.

RMA operations are delayed in `flush`, messages in `arrive` and `wait`, and collectives
before they return. For a collective, every rank adds the time of a ring all-reduce over
the slowest link: 2 (n - 1) messages and 2 (n - 1) / n of the bytes, or half of that
time for an all-gather or an all-to-all. Concurrent collectives are serialized.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric, Messages, VectorWindow, WordWindow
from dsgd_bench.fabric.slow_ports import SlowPorts
from dsgd_bench.fabric.slow_transfers import (
    SlowMessages,
    SlowVectorWindow,
    SlowWordWindow,
)
from dsgd_bench.fabric.wrapped import WrappedFabric
from dsgd_bench.spec.trial import SlowLinksSpec


def with_slow_links(fabric: Fabric, settings: SlowLinksSpec) -> Fabric:
    """Wrap `fabric` with slow links, or return it unchanged if no link is slow.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    settings : SlowLinksSpec
        The slow links with their latency and bandwidth. If it lists neither ranks nor
        pairs, all links are slow.
    """
    if fabric.size == 1 or not (settings.seconds or settings.rate):
        return fabric
    return SlowLinkFabric(fabric, settings)


class SlowLinkFabric(WrappedFabric):
    """A fabric wrapper that delays transfers over the selected links.

    Parameters
    ----------
    fabric : Fabric
        The fabric that performs the transfers.
    settings : SlowLinksSpec
        The slow links with their latency and bandwidth.
    """

    def __init__(self, fabric: Fabric, settings: SlowLinksSpec) -> None:
        super().__init__(fabric)
        self._ports = SlowPorts(fabric, settings)
        # Shared-memory reads would bypass the delay. Disable them even on ranks without
        # a slow link, because all ranks must use the same variant of an exchange.
        self.reach = frozenset({fabric.rank})
        self._ring_busy_until = -np.inf  # when the pending collectives finish sending

    def average(self, x: Array) -> None:
        """Average `x` over all ranks in place, with a blocking all-reduce."""
        self._fabric.average(x)
        done = self._fabric.now()
        self._extend_collective(done, done + self._ring_seconds(x.nbytes))

    @contextmanager
    def averaging(self, x: Array) -> Iterator[None]:
        """Average `x` during a ``with`` block, which must not touch `x`."""
        n = self._fabric.size
        entered = max(self._fabric.now(), self._ring_busy_until)
        self._ring_busy_until = (
            entered + 2 * (n - 1) / n * x.nbytes * self._ports.per_byte
        )
        completes_at = self._ring_busy_until + 2 * (n - 1) * self._ports.seconds
        with self._fabric.averaging(x):
            yield
        self._extend_collective(self._fabric.now(), completes_at)

    def all_to_all(self, values: NDArray[Any], out: NDArray[Any]) -> None:
        """Send block k of `values` to rank k and receive its block in `out`."""
        self._fabric.all_to_all(values, out)
        self._delay_by_half_ring(values.nbytes)

    def all_gather(self, values: NDArray[Any]) -> None:
        """Gather every rank's block of `values` on all ranks, in place."""
        self._fabric.all_gather(values)
        self._delay_by_half_ring(values.nbytes)

    def _delay_by_half_ring(self, nbytes: int) -> None:
        done = self._fabric.now()
        self._extend_collective(done, done + self._ring_seconds(nbytes) / 2)

    def _ring_seconds(self, nbytes: int) -> float:
        n = self._fabric.size
        return 2 * (n - 1) * (self._ports.seconds + nbytes / n * self._ports.per_byte)

    def _extend_collective(self, since: float, until: float) -> None:
        """Extend a collective from `since` to `until`; count the delay as transfer."""
        if until > since:
            self._ports.pause_until(until)
            self._fabric.ledger.met(since, self._fabric.now())

    def vectors(self, length: int, like: NDArray[Any]) -> VectorWindow:
        """Create a window with a zero vector of `length` on each rank; collective."""
        return SlowVectorWindow(self._ports, self._fabric.vectors(length, like))

    def words(self, count: int) -> WordWindow:
        """Create a window with `count` control words per rank; collective."""
        return SlowWordWindow(self._ports, self._fabric.words(count))

    def messages(self) -> Messages:
        """Open a channel for two-sided messages; collective."""
        return SlowMessages(self._ports, self._fabric)
