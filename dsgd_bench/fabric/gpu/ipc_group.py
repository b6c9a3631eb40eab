"""Broadcast and reduction among the GPUs of one worker, through CUDA IPC."""

from typing import TYPE_CHECKING, cast

import numpy as np
from numpy.typing import DTypeLike

from dsgd_bench.arrays import Array, Device, Scratch, cuda
from dsgd_bench.arrays.mixing import weighted_sum
from dsgd_bench.fabric.gpu.window import GpuWindow
from dsgd_bench.fabric.mpi.node_memory import NodeBarrier

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

LEADER = 0


class IpcGroupVectors:
    """`group_vectors.GroupVectors` that never leave GPU memory, without NCCL.

    The leader's window holds the model, and each member's its gradient. A rank finishes
    its GPU's work before it tells the others that a vector is ready.
    """

    path = "ipc"

    def __init__(
        self, fabric: "MpiFabric", gpu: Device, length: int, dtype: DTypeLike
    ) -> None:
        self._is_leader = fabric.rank == LEADER
        self._window = GpuWindow(fabric, length, dtype)
        self._barrier = NodeBarrier(fabric.comm, fabric.until)
        self.model = gpu.put(np.zeros(0 if self._is_leader else length, dtype))
        self.gradient: Array = self._window.local
        members = range(1, fabric.size)
        self._gradients = [cast(Array, self._window.within_reach(x)) for x in members]
        self._weights = [1 / fabric.size] * fabric.size
        self._scratch = Scratch(self.gradient)

    def broadcast(self, x: Array) -> None:
        if self._is_leader:
            self._window.put(x, LEADER, slice(None))
            cuda.finish()
            self._barrier.arrive()
        else:
            self._barrier()
            self._window.get(LEADER, slice(None), x)
            cuda.finish()

    def reduce(self, g: Array, part: slice) -> None:
        if not self._is_leader:
            cuda.finish()
            self._barrier.arrive()
            return
        self._barrier()
        if (mean := g[part]).size:
            others = [gradient[part] for gradient in self._gradients]
            weighted_sum(self._weights, [mean, *others], mean, self._scratch)
            cuda.finish()  # the members may overwrite their gradients next

    def close(self) -> None:
        self._gradients.clear()
        self._barrier.close()
        self._window.free()
        self.gradient = self._window.local
