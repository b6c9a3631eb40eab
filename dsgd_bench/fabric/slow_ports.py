"""Completion times of transfers over one rank's emulated slow links.

This module implements the timing model described in `slow_links`. It sends no data.
"""

import threading
from collections import defaultdict
from collections.abc import Hashable, Sequence

import numpy as np

from dsgd_bench.fabric.base import BITS_PER_BYTE, WORD_BYTES, Fabric
from dsgd_bench.spec.trial import SlowLinksSpec

OUT, IN = "out", "in"


class SlowPorts:
    """The slow links of a rank and the time until which each is busy.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric, for its clock.
    settings : SlowLinksSpec
        The slow links with their latency and bandwidth.

    Attributes
    ----------
    seconds : float
        Added latency per message.
    per_byte : float
        Serialization time in seconds per byte.
    """

    def __init__(self, fabric: Fabric, settings: SlowLinksSpec) -> None:
        self._fabric, self._rank = fabric, fabric.rank
        self.now = fabric.now
        self.seconds = settings.seconds
        self.per_byte = BITS_PER_BYTE / settings.rate if settings.rate else 0.0
        self._ranks = frozenset(settings.ranks)
        self._pairs = frozenset(
            frozenset(map(int, pair.split("-"))) for pair in settings.pairs
        )
        self._all_slow = not settings.ranks and not settings.pairs
        self._busy_until: dict[Hashable, float] = defaultdict(lambda: -np.inf)
        self._lock = threading.Lock()  # helper threads send, too

    def is_slow(self, rank: int) -> bool:
        """Return whether the path between this rank and `rank` is slow."""
        return bool(self._slow_ports_between(self._rank, rank))

    def _slow_ports_between(self, source: int, target: int) -> list[Hashable]:
        """Return the slow ports and links on the path from `source` to `target`."""
        if source == target:
            return []
        ports: list[Hashable] = []
        if self._all_slow or source in self._ranks:
            ports.append((OUT, source))
        if self._all_slow or target in self._ranks:
            ports.append((IN, target))
        if frozenset((source, target)) in self._pairs:
            ports.append((source, target))
        return ports

    def reserve(
        self, source: int, target: int, nbytes: int, start: float | None = None
    ) -> float:
        """Reserve the slow ports for a message and return when its last byte leaves.

        Parameters
        ----------
        source, target : int
            Sending and receiving rank; one of them is this rank.
        nbytes : int
            Size of the message.
        start : float, optional
            Earliest start time; by default the current time.
        """
        return self._reserve_ports(
            self._slow_ports_between(source, target), nbytes, start
        )

    def receive(self, source: int, nbytes: int, sent: float) -> float:
        """Return the arrival time of a message whose last byte left at `sent`.

        The sender has already accounted for all ports except this rank's incoming one.
        """
        incoming_port = (IN, self._rank)
        ports = [
            port
            for port in self._slow_ports_between(source, self._rank)
            if port == incoming_port
        ]
        start = sent - nbytes * self.per_byte
        return self._reserve_ports(ports, nbytes, start) + self.seconds

    def round_trip(self, rank: int, request_bytes: int, reply_bytes: int) -> float:
        """Return the completion time of an RMA operation on `rank`.

        The request carries `request_bytes` bytes and the reply `reply_bytes` bytes.
        """
        origin = self._rank
        request_arrival = (
            self.reserve(origin, rank, request_bytes or WORD_BYTES) + self.seconds
        )
        return (
            self.reserve(rank, origin, reply_bytes, request_arrival)
            if reply_bytes
            else request_arrival
        ) + self.seconds

    def _reserve_ports(
        self, ports: Sequence[Hashable], nbytes: int, start: float | None
    ) -> float:
        duration = nbytes * self.per_byte
        start = self._fabric.now() if start is None else start
        with self._lock:
            start = max([start, *(self._busy_until[port] for port in ports)])
            for port in ports:
                self._busy_until[port] = start + duration
        return start + duration

    def pause_until(self, time: float) -> None:
        """Sleep until the clock reaches `time`."""
        remaining = time - self._fabric.now()
        if remaining > 0.0:
            self._fabric.pause(remaining)
