"""The probe of random rings, which tells a slow host from an uplink or a long route."""

from collections.abc import Callable, Sequence
from math import inf
from statistics import median

import numpy as np
from mpi4py import MPI

from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.ring_orders import choose_rings
from dsgd_bench.spec.ring_probe import RingProbe

TYPICAL_SECONDS, SLOWEST_SECONDS = 0.04, 0.06
"""Longest time of a message on the median and the slowest link in rank order."""

MIN_MESSAGE_BYTES = 2**16

PASSES, TIME_LIMIT_SECONDS = 3, 1.5
"""Each ring's fastest pass counts. No ring is repeated after this time."""

TIMEOUT_SECONDS = 10.0
"""Time after which the probe is abandoned."""

PINGS = 3
PING_TAG, REPLY_TAG, READY_TAG, DATA_TAG = range(4)

_abandoned: list[object] = []
"""Probes with pending requests, whose buffers MPI may still access."""


def probe_rings(fabric: MpiFabric, rates: Sequence[float], max_bytes: int) -> RingProbe:
    """Measure the rings, given each rank's bit/s in rank order; collective.

    After an error or a timeout on any rank, all ranks return the failure.
    """
    started = fabric.now()
    bits = min(TYPICAL_SECONDS * median(rates), SLOWEST_SECONDS * min(rates))
    nbytes = min(max(int(bits / 8), MIN_MESSAGE_BYTES), max_bytes)
    neighbors = []
    for order in choose_rings(fabric.nodes()):
        position = order.index(fabric.rank)
        neighbors.append((order[position - 1], order[(position + 1) % fabric.size]))
    timer = _RingTimer(fabric, nbytes, started + TIMEOUT_SECONDS)
    round_trips, transfers = [inf] * len(neighbors), [inf] * len(neighbors)

    for turn in range(PASSES * len(neighbors)):
        ring = turn % len(neighbors)
        for best, measure in (round_trips, timer.ping), (transfers, timer.transfer):
            failure = ""
            try:
                best[ring] = min(best[ring], measure(*neighbors[ring]))
            except TimeoutError:
                failure = f"timed out after {TIMEOUT_SECONDS:g} s"
            except MPI.Exception as error:
                failure = f"failed with MPI error class {error.Get_error_class()}"
            has_failed, seconds = _agree(fabric, bool(failure), fabric.now() - started)
            if has_failed:
                _abandoned.append(timer)
                cause = min(filter(None, fabric.gather(failure)))  # errors sort first
                return RingProbe(seconds=seconds, failure=cause)
        if turn + 1 >= len(neighbors) and seconds > TIME_LIMIT_SECONDS:
            break
    timer.comm.Free()

    own = []
    for ring, (source, _) in enumerate(neighbors):
        own.append((source, 8 * nbytes / transfers[ring], round_trips[ring]))
    by_ring = zip(*fabric.gather(own), strict=True)
    return RingProbe(list(map(list, by_ring)), fabric.now() - started)


def _agree(fabric: MpiFabric, *values: float) -> list[float]:
    """Return the largest of each value, and start the next measurement together."""
    largest = np.array(values, np.float64)
    fabric.wait(fabric.comm.Iallreduce(MPI.IN_PLACE, largest, MPI.MAX))
    return list(map(float, largest))


class _RingTimer:
    """One rank's measurements, whose lost or late messages cannot reach a trial."""

    def __init__(self, fabric: MpiFabric, nbytes: int, deadline: float) -> None:
        self.comm = fabric.comm.Dup()
        self.comm.Set_errhandler(MPI.ERRORS_RETURN)
        self._fabric, self._deadline = fabric, deadline
        self._sent, self._received = np.ones((2, nbytes), np.uint8)
        self._empty = bytearray()

    def ping(self, source: int, target: int) -> float:
        """Return the shortest round trip to `source`, while answering `target`."""
        tags, empty = (PING_TAG, REPLY_TAG), self._empty
        return self._time_replies(source, target, tags, (empty, empty), PINGS)

    def transfer(self, source: int, target: int) -> float:
        """Return the seconds of a message from `source`, while sending to `target`."""
        buffers = self._sent, self._received
        return self._time_replies(source, target, (READY_TAG, DATA_TAG), buffers, 1)

    def _time_replies(
        self,
        source: int,
        target: int,
        tags: tuple[int, int],
        buffers: tuple[np.ndarray | bytearray, np.ndarray | bytearray],
        count: int,
    ) -> float:
        """Return the shortest time from a request to its reply.

        Unrequested data could arrive before a late receiver has started its clock.
        """
        comm, now = self.comm, self._fabric.now
        (request_tag, reply_tag), (sent, received) = tags, buffers
        unanswered = [
            comm.Irecv(self._empty, target, request_tag) for _ in range(count)
        ]
        sends = []

        def wait(is_done: Callable[[], bool]) -> None:
            def poll() -> bool:
                if unanswered and unanswered[0].Test():
                    del unanswered[0]
                    sends.append(comm.Isend(sent, target, reply_tag))
                if now() > self._deadline:
                    raise TimeoutError
                return is_done()

            self._fabric.until(poll)

        shortest = inf
        for _ in range(count):
            reply, started = comm.Irecv(received, source, reply_tag), now()
            sends.append(comm.Isend(self._empty, source, request_tag))
            wait(reply.Test)
            shortest = min(shortest, now() - started)
        wait(lambda: not unanswered and MPI.Request.Testall(sends))
        return shortest
