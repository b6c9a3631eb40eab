"""Broadcast and reduction among the GPUs of one worker, through NCCL."""

import numpy as np
from numpy.typing import DTypeLike

from dsgd_bench.arrays import Array, Device
from dsgd_bench.fabric.gpu.nccl_collectives import NcclCollectives

LEADER = 0


class NcclGroupVectors:
    """`group_vectors.GroupVectors` that never leave GPU memory.

    Parameters
    ----------
    nccl : NcclCollectives
        The collectives over the group's ranks; released by `close`.
    length, dtype
        Size and type of `model` and `gradient`. The leader needs neither vector.
    """

    path = "nccl"

    def __init__(
        self, nccl: NcclCollectives, gpu: Device, length: int, dtype: DTypeLike
    ) -> None:
        self._nccl = nccl
        zeros = np.zeros(length, dtype)
        self.model, self.gradient = gpu.put(zeros), gpu.put(zeros)

    def broadcast(self, x: Array) -> None:
        self._nccl.broadcast(x, LEADER)

    def reduce(self, g: Array, part: slice) -> None:
        if (values := g[part]).size:
            self._nccl.average_to(values, LEADER)

    def close(self) -> None:
        """Release the communicator."""
        self._nccl.close()
