"""The RMA window in GPU memory, which the ranks of a host share through CUDA IPC.

Transfers are GPU copies and accumulation is atomic per element; the target process is
not involved. If the ranks are on several hosts, the same memory is also an MPI window,
for gets and puts between hosts. That needs a library that has passed
`gpu_aware_self_test`. Control words such as locks and versions remain in host memory.
"""

from collections.abc import Callable, Sequence
from typing import Any, cast

from numpy.typing import DTypeLike, NDArray

from dsgd_bench.arrays import Scratch, cuda, memory
from dsgd_bench.arrays.updates import accumulate
from dsgd_bench.fabric.base import Fabric


class GpuWindow:
    """`base.VectorWindow` in GPU memory; the constructor is collective.

    Operations are enqueued on the calling thread's stream. Other threads and ranks may
    read their results only after `flush` or `sync` has synchronized that stream.

    Parameters
    ----------
    length : int
        Number of elements on this rank, initialized to zero. Ranks may differ.

    Attributes
    ----------
    memory, local : array of shape (length,)
        This rank's vector. It is a whole allocation outside CuPy's pool, as CUDA IPC
        and the registration with an MPI window require.
    """

    def __init__(self, fabric: Fabric, length: int, dtype: DTypeLike) -> None:
        self._fabric = fabric
        self._allocation = memory.IpcVector(length, dtype)
        self.memory: NDArray[Any] = self._allocation.vector
        self.local = self.memory
        hosts, handles = (
            fabric.nodes(),
            fabric.gather((self._allocation.handle, length)),
        )
        self._peer_mappings = {
            rank: memory.PeerIpcVector(handle, peer_length, dtype)
            for rank, (handle, peer_length) in enumerate(handles)
            if rank != fabric.rank and hosts[rank] == hosts[fabric.rank]
        }
        self._mapped = {rank: peer.vector for rank, peer in self._peer_mappings.items()}
        self._mapped[fabric.rank] = self.memory
        self._scratch = Scratch(self.memory)
        self._is_on_one_host = len(set(hosts)) == 1
        if not self._is_on_one_host:
            from dsgd_bench.fabric.mpi.device_window import DeviceWindow

            cuda.finish()
            self._remote = DeviceWindow(cast(Any, fabric), self.memory)
            self.connect = self._connect

    def _connect(self, ranks: Sequence[int]) -> None:
        if self._remote.connect:
            self._remote.connect([rank for rank in ranks if rank not in self._mapped])

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        """Return the vector of `rank`, for kernels to access, if it is on this host."""
        return self._mapped.get(rank)

    def get(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        if rank in self._mapped:
            cuda.start_copy(self._mapped[rank][part], out)
        else:
            self._remote.get(rank, part, self._release(out))

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        if rank not in self._mapped:
            return self._remote.getting(rank, part, self._release(out))
        self.get(rank, part, out)
        return cuda.finish

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        if rank in self._mapped:
            cuda.start_copy(values, self._mapped[rank][part])
        else:
            self._remote.put(self._release(values), rank, part)

    def _release(self, x: NDArray[Any]) -> NDArray[Any]:
        """Return `x` as a buffer for MPI, once no kernel of this thread uses it."""
        cuda.finish()
        return self._remote.as_buffer(x)

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self.get(rank, part, out)

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        accumulate(1.0, values, self._mapped[rank][part], self._scratch)

    def flush(self, rank: int) -> None:
        cuda.finish()
        if rank not in self._mapped:
            self._remote.flush(rank)

    def sync(self) -> None:
        cuda.finish()

    def free(self) -> None:
        """Unmap the other ranks' memory, then free the local memory; collective."""
        cuda.finish()
        self._fabric.barrier()
        if not self._is_on_one_host:
            self._remote.free()
        self._mapped.clear()
        for mapping in self._peer_mappings.values():
            mapping.close()
        self._fabric.barrier()
        self.memory = self.local = self.memory[:0].copy()
        self._allocation.close()
