"""An MPI window over existing GPU memory, which only a GPU-aware library can access."""

from threading import get_ident
from typing import Any

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from dsgd_bench.arrays.kernels import address
from dsgd_bench.fabric.mpi.communicator import Communicator
from dsgd_bench.fabric.mpi.window import MpiVectorWindow


class DeviceWindow(MpiVectorWindow):
    """A window over the GPU vector `exposed`; its operands come from `as_buffer`.

    A completed put may still be on its way from the target's NIC to its GPU. PCIe lets
    no read overtake it, so `flush` reads the last element back.
    """

    def __init__(self, fabric: Communicator, exposed: NDArray[Any]) -> None:
        def create(fabric: Communicator, _nbytes: int, unit: int) -> MPI.Win:
            return MPI.Win.Create(self.as_buffer(exposed), unit, comm=fabric.comm)

        super().__init__(fabric, exposed.size, exposed.dtype, create)
        self._put_ends: dict[tuple[int, int], int] = {}
        self.flush = self._flush_to_gpu

    @staticmethod
    def as_buffer(x: NDArray[Any]) -> NDArray[Any]:
        """Return a NumPy array at the address of `x`, which the CPU must not access."""
        return np.asarray(MPI.buffer.fromaddress(address(x), x.nbytes)).view(x.dtype)

    def _clear(self) -> None:
        """Leave the memory as its owner has initialized it."""

    def _check_shared_memory(self, nbytes: int) -> None:
        """Accept any size, since no shared memory is allocated."""

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        super().put(values, rank, part)
        self._put_ends[get_ident(), rank] = part.stop

    def _flush_to_gpu(self, rank: int) -> None:
        self._flush_requests(rank)
        if end := self._put_ends.pop((get_ident(), rank), 0):
            element = np.empty(1, self.memory.dtype)
            self.get(rank, slice(end - 1, end), element)
            self._win.Flush(rank)
