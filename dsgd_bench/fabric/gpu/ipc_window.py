"""RMA windows in GPU memory, shared between the ranks of one host through CUDA IPC.

Transfers are GPU copies and accumulation is atomic per element; the target process is
not involved. Control words such as locks and versions remain in MPI windows.
"""

from collections.abc import Callable
from typing import Any

from numpy.typing import DTypeLike, NDArray

from dsgd_bench.arrays import Scratch, cuda, memory
from dsgd_bench.arrays.updates import accumulate
from dsgd_bench.fabric.base import Fabric


class IpcWindow:
    """`base.VectorWindow` in GPU memory.

    Operations are enqueued on the calling thread's stream. Other threads and ranks may
    read their results only after `flush` or `sync` has synchronized that stream.

    Parameters
    ----------
    fabric : Fabric
        A fabric whose ranks are all on one host.
    length : int
        Number of elements per rank, initialized to zero.
    dtype : dtype
        ``float32`` or ``float64``.
    """

    def __init__(self, fabric: Fabric, length: int, dtype: DTypeLike) -> None:
        self._fabric = fabric
        self._allocation = memory.IpcVector(length, dtype)
        handles = fabric.gather((self._allocation.handle, length))
        self._peer_mappings = {
            rank: memory.PeerIpcVector(handle, peer_length, dtype)
            for rank, (handle, peer_length) in enumerate(handles)
            if rank != fabric.rank
        }
        self.memory: NDArray[Any] = self._allocation.vector
        self.local: NDArray[Any] = self._allocation.vector
        self._scratch = Scratch(self.memory)

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        """Return the mapped vector of `rank`, which kernels can access directly."""
        return self._vector(rank)

    def get(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        cuda.start_copy(self._vector(rank)[part], out)

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        self.get(rank, part, out)
        return cuda.finish

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        cuda.start_copy(values, self._vector(rank)[part])

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self.get(rank, part, out)

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        accumulate(1.0, values, self._vector(rank)[part], self._scratch)

    def _vector(self, rank: int) -> NDArray[Any]:
        return (
            self.memory
            if rank == self._fabric.rank
            else self._peer_mappings[rank].vector
        )

    def flush(self, rank: int) -> None:  # noqa: ARG002 (one stream serves all targets)
        cuda.finish()

    def sync(self) -> None:
        cuda.finish()

    def free(self) -> None:
        """Unmap the other ranks' memory, then free the local memory; collective."""
        cuda.finish()
        self._fabric.barrier()
        for mapping in self._peer_mappings.values():
            mapping.close()
        self._fabric.barrier()
        self.memory = self.local = self.memory[:0].copy()
        self._allocation.close()
