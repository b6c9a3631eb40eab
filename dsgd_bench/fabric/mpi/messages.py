"""Two-sided (point-to-point) messages of the MPI fabric."""

from typing import Any

from mpi4py import MPI
from numpy.typing import NDArray

from dsgd_bench.fabric.mpi import interrupts
from dsgd_bench.fabric.mpi.communicator import Communicator
from dsgd_bench.fabric.mpi.large_counts import check_count


class MpiMessages:
    """`base.Messages` on a private communicator, so no other message can match."""

    def __init__(self, fabric: Communicator) -> None:
        self._fabric = fabric
        self._comm = fabric.comm.Dup()
        self._sends: list[MPI.Request] = []
        self._receives: list[MPI.Request] = []
        self._status = MPI.Status()

    def send(self, values: NDArray[Any], rank: int) -> None:
        check_count(values.size)
        self._sends.append(self._comm.Isend(values, rank))

    send_words = send

    def send_synchronously(self, values: NDArray[Any], rank: int) -> None:
        """Start a send that completes only after its receive has been posted."""
        self._sends.append(self._comm.Issend(values, rank))

    def receive(self, out: NDArray[Any], rank: int) -> None:
        check_count(out.size)
        self._receives.append(self._comm.Irecv(out, rank))

    def arrive(self) -> None:
        for request in self._receives:
            self._fabric.wait(request)
        self._receives.clear()

    def complete_any_receive(self) -> int:
        """Wait for any posted receive, and return its position among them."""
        if self._fabric.oversubscribed or interrupts.are_enabled():
            self._fabric.until(lambda: any(x.Get_status() for x in self._receives))
        position = MPI.Request.Waitany(self._receives)
        del self._receives[position]
        return position

    def complete_receive(self, *, blocking: bool) -> bool:
        """Wait for the oldest posted receive, or test it; return whether it is done."""
        if blocking:
            self._fabric.wait(self._receives[0])
        elif not self._receives[0].Test():
            return False
        del self._receives[0]
        return True

    def wait(self) -> None:
        self.arrive()
        for request in self._sends:
            self._fabric.wait(request)
        self._sends.clear()

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        source = self._fabric.next_source(self._comm)
        self._fabric.wait(self._comm.Irecv(out, source), self._status)
        nbytes = self._status.Get_count(MPI.BYTE)
        return self._status.source, nbytes // out.itemsize

    def close(self) -> None:
        self.wait()
        self._fabric.barrier()
        self._comm.Free()
