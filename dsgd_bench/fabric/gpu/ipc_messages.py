"""Two-sided messages between the GPUs of one host, through CUDA IPC.

The sender copies a vector into a buffer in its GPU's memory, and MPI carries a notice
that names this buffer. The receiver copies the vector out, and acknowledges it.

A send is complete once its receive has been posted, as in MPI's rendezvous protocol.
Only the next send waits for the acknowledgment, so that a step allocates no buffer.
"""

import struct
import threading
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import cuda, memory, on_gpu
from dsgd_bench.errors import FabricError

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

NOTICE = struct.Struct("3q128p")
"""A buffer's number and size, the size of the message, and the buffer's IPC handle."""

MAX_WAIT_SECONDS, POLL_SECONDS = 0.05, 50e-6
"""Longest wait for a buffer that is still being read, and the interval of its polls.
The receiver may itself be waiting for this rank, so it then takes a further buffer."""


@dataclass
class _Buffer:
    number: int
    allocation: memory.IpcVector
    is_held: bool = False  # by a channel, which may send it to further ranks
    acknowledgments: list[Any] = field(default_factory=list)  # MPI requests

    def has_been_read(self) -> bool:
        self.acknowledgments = [x for x in self.acknowledgments if not x.Test()]
        return not self.acknowledgments


class MessageBuffers:
    """The send buffers of all channels of a rank, and its mappings of the others'.

    They outlive the channels, so a warm-up pays for them. They are not a `GpuWindow`,
    because only the sender knows when it needs another. All methods are thread-safe.

    Parameters
    ----------
    fabric : MpiFabric
        A fabric on one host, whose communicator carries no other messages.
    """

    def __init__(self, fabric: "MpiFabric") -> None:
        self._fabric, self._lock = fabric, threading.Lock()
        self._buffers: list[_Buffer] = []
        self._mappings: dict[tuple[int, int], memory.PeerIpcVector] = {}

    def store(self, values: NDArray[Any]) -> _Buffer:
        """Return a held buffer with a complete copy of `values`."""
        deadline = self._fabric.now() + MAX_WAIT_SECONDS
        while (buffer := self._hold_buffer(values.nbytes, deadline)) is None:
            self._fabric.pause(POLL_SECONDS)
        place = buffer.allocation.vector[: values.nbytes]
        cuda.copy(values, place.view(values.dtype))
        return buffer

    def _hold_buffer(self, nbytes: int, deadline: float) -> _Buffer | None:
        """Return a buffer for `nbytes`, or None if one may become free in time."""
        with self._lock:
            fitting = [
                x
                for x in self._buffers
                if not x.is_held and nbytes <= x.allocation.vector.size < 2 * nbytes
            ]
            buffer = next(filter(_Buffer.has_been_read, fitting), None)
            if buffer is None:
                if fitting and self._fabric.now() < deadline:
                    return None
                buffer = _Buffer(len(self._buffers), memory.IpcVector(nbytes, np.uint8))
                self._buffers.append(buffer)
            buffer.is_held = True
            return buffer

    def lend(self, buffer: _Buffer, nbytes: int, rank: int) -> NDArray[np.uint8]:
        """Reserve a held buffer until `rank` has read it, and return its notice."""
        request = self._fabric.comm.Irecv(bytearray(), rank, buffer.number)
        buffer.acknowledgments.append(request)
        size, handle = buffer.allocation.vector.size, buffer.allocation.handle
        return np.frombuffer(NOTICE.pack(buffer.number, size, nbytes, handle), np.uint8)

    def read(self, notice: NDArray[Any], rank: int, out: NDArray[Any]) -> None:
        """Copy a message of `rank` to `out`, and acknowledge it."""
        number, size, nbytes, handle = NOTICE.unpack(notice.tobytes())
        if nbytes != out.nbytes:
            raise FabricError(
                f"rank {rank} sent {nbytes:,} bytes, but rank {self._fabric.rank} "
                f"expected {out.nbytes:,}: receive into a vector of the same size"
            )
        key = rank, number
        with self._lock:
            if rank == self._fabric.rank:
                vector = self._buffers[number].allocation.vector
            else:
                if key not in self._mappings:
                    self._mappings[key] = memory.PeerIpcVector(handle, size, np.uint8)
                vector = self._mappings[key].vector
        cuda.copy(vector[:nbytes].view(out.dtype), out)
        self._fabric.wait(self._fabric.comm.Isend(b"", rank, number))

    def close(self) -> None:
        """Unmap the other ranks' buffers, then free the local ones; collective."""
        for mapping in self._mappings.values():
            mapping.close()
        self._fabric.barrier()
        for buffer in self._buffers:
            for request in buffer.acknowledgments:
                self._fabric.wait(request)
            buffer.allocation.close()


class IpcMessages:
    """`base.Messages` whose GPU vectors stay in GPU memory; MPI sends host vectors."""

    def __init__(self, fabric: "MpiFabric", buffers: MessageBuffers) -> None:
        self._messages, self._buffers = fabric.messages(), buffers
        self._stored: list[tuple[NDArray[Any], _Buffer]] = []
        # for each posted receive of a GPU vector, its notice, source and destination
        self._expected: list[tuple[NDArray[np.uint8], int, NDArray[Any]] | None] = []

    def send(self, values: NDArray[Any], rank: int) -> None:
        if not on_gpu(values):
            self._messages.send(values, rank)
        elif values.size:
            if not (self._stored and self._stored[-1][0] is values):
                self._stored.append((values, self._buffers.store(values)))
            notice = self._buffers.lend(self._stored[-1][1], values.nbytes, rank)
            self._messages.send_synchronously(notice, rank)

    send_words = send

    def receive(self, out: NDArray[Any], rank: int) -> None:
        if not on_gpu(out):
            self._messages.receive(out, rank)
            self._expected.append(None)
        elif out.size:
            notice = np.empty(NOTICE.size, np.uint8)
            self._messages.receive(notice, rank)
            self._expected.append((notice, rank, out))

    def arrive(self) -> None:
        while self._expected:  # in any order, so that a late sender delays no other
            if message := self._expected.pop(self._messages.complete_any_receive()):
                self._buffers.read(*message)

    def wait(self) -> None:
        self.arrive()
        self._messages.wait()
        for _, buffer in self._stored:
            buffer.is_held = False
        self._stored.clear()

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        return self._messages.take(out)

    def close(self) -> None:
        self.wait()
        self._messages.close()
