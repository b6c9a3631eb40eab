"""Broadcast and reduction among the GPUs of one worker, through NCCL or CUDA IPC."""

import numpy as np
from numpy.typing import DTypeLike

from dsgd_bench.arrays import Array, Device
from dsgd_bench.fabric.gpu.ipc_collectives import IpcCollectives
from dsgd_bench.fabric.gpu.nccl_collectives import NcclCollectives

LEADER = 0


class DirectGroupVectors:
    """`group_vectors.GroupVectors` that never leave GPU memory.

    Parameters
    ----------
    collectives : NcclCollectives or IpcCollectives
        The collectives over the group's ranks; released by `close`.
    length, dtype
        Size and type of `model` and `gradient`. The leader needs neither vector.
    """

    def __init__(
        self,
        collectives: NcclCollectives | IpcCollectives,
        gpu: Device,
        length: int,
        dtype: DTypeLike,
    ) -> None:
        self._collectives = collectives
        self.path = "ipc" if isinstance(collectives, IpcCollectives) else "nccl"
        zeros = np.zeros(length, dtype)
        self.model, self.gradient = gpu.put(zeros), gpu.put(zeros)

    def broadcast(self, x: Array) -> None:
        self._collectives.broadcast(x, LEADER)

    def reduce(self, g: Array, part: slice) -> None:
        if (values := g[part]).size:
            self._collectives.average_to(values, LEADER)

    def close(self) -> None:
        self._collectives.close()
