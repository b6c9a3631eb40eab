"""Notifications of the MPI fabric: one integer per message, detected by probing."""

from collections import deque

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from dsgd_bench.fabric.mpi.communicator import Communicator, poll_interval


class MpiNotifications:
    """`base.Notifications` on a private communicator."""

    def __init__(self, fabric: Communicator) -> None:
        self._fabric = fabric
        self._comm = fabric.comm.Dup()
        self._sends = deque[tuple[MPI.Request, NDArray[np.int64]]]()
        self._sent = np.zeros(fabric.size, np.int64)  # by target
        self._received = 0
        self._value = np.zeros(1, np.int64)
        self._status = MPI.Status()

    def send(self, value: int, rank: int) -> None:
        while self._sends and self._sends[0][0].Test():
            self._sends.popleft()
        buffer = np.array([value], np.int64)
        self._sends.append((self._comm.Isend(buffer, rank), buffer))
        self._sent[rank] += 1

    def receive(self, timeout: float) -> tuple[int, int] | None:
        fabric = self._fabric
        deadline, interval = fabric.now() + timeout, poll_interval(timeout)
        while not self._probe():
            remaining = deadline - fabric.now()
            if remaining <= 0.0:
                return None
            fabric.pause(min(interval, remaining))
        return self._receive_from(self._status.source)

    def _probe(self) -> bool:
        """Probe twice: the first call may only move a message into MPI's queue."""
        probe, status = self._comm.Iprobe, self._status
        return any(probe(MPI.ANY_SOURCE, MPI.ANY_TAG, status) for _ in range(2))

    def _receive_from(self, source: int) -> tuple[int, int]:
        self._fabric.wait(self._comm.Irecv(self._value, source))
        self._received += 1
        return source, self._value.item()

    def close(self) -> None:
        fabric, totals = self._fabric, np.zeros_like(self._sent)
        fabric.wait(self._comm.Iallreduce(self._sent, totals))
        while self._received < totals[fabric.rank]:
            self._receive_from(fabric.next_source(self._comm))
        for request, _ in self._sends:
            fabric.wait(request)
        fabric.barrier()
        self._comm.Free()
