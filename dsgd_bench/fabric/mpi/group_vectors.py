"""Broadcast of the model and reduction of the gradient among the ranks of a worker.

The leader, rank 0 of the group, passes the algorithm's vectors. The other ranks, its
members, pass the `model` and `gradient` of these classes.
"""

from typing import Protocol

import numpy as np
from mpi4py import MPI
from numpy.typing import DTypeLike

from dsgd_bench import arrays
from dsgd_bench.arrays import Array, Device, Scratch
from dsgd_bench.arrays.mixing import weighted_sum
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.mpi.large_counts import check_count
from dsgd_bench.fabric.mpi.node_memory import NodeBarrier, SharedSegment
from dsgd_bench.fabric.mpi.shared_memory_fabric import (
    HostTransportSetting,
    choose_transport,
)
from dsgd_bench.fabric.staging_timer import StagingTimer


class GroupVectors(Protocol):
    """The transport of vectors within a group; all methods are collective.

    Between a `reduce` and the next `broadcast`, the caller synchronizes the group.

    Attributes
    ----------
    model, gradient : array of shape (dim,)
        A member's vectors. It must not write to `model`.
    path : str
        The transport's name in a trace.
    """

    path: str
    model: Array
    gradient: Array

    def broadcast(self, x: Array) -> None:
        """Copy the leader's `x` to the members' `model`."""

    def reduce(self, g: Array, part: slice) -> None:
        """Replace the leader's ``g[part]`` by its mean over the group."""

    def close(self) -> None:
        """Free the vectors."""


def create_group_vectors(
    fabric: MpiFabric,
    device: Device,
    length: int,
    dtype: DTypeLike,
    requested: HostTransportSetting,
) -> GroupVectors:
    """Return the transport through host memory for a group's `fabric`; collective.

    Raises
    ------
    ConfigError
        If ``"shared"`` is requested but shared memory is unavailable.
    """
    nbytes = length * np.dtype(dtype).itemsize
    transport = choose_transport(fabric, fabric.comm, requested, nbytes)
    kind = SharedGroupVectors if transport.vectors == "shared" else MpiGroupVectors
    host = kind(fabric, length, dtype)
    if device.kind == "cpu":
        return host
    timer = fabric.ledger.time_staging()
    return StagedGroupVectors(host, device, timer, is_leader=fabric.rank == 0)


class SharedGroupVectors:
    """`GroupVectors` in shared memory, where members read the model without a copy.

    The leader's segment holds the model, and each member's its gradient. A member does
    not wait for the reduction, so it continues its backward pass.
    """

    path = "shared"

    def __init__(self, fabric: MpiFabric, length: int, dtype: DTypeLike) -> None:
        self._is_leader = fabric.rank == 0
        self._segment = SharedSegment(fabric.comm, length, dtype)
        self._barrier = NodeBarrier(fabric.comm, fabric.until)
        self.model, *self._gradients = self._segment.vectors
        self.gradient = (
            np.empty(length, dtype) if self._is_leader else self._segment.local
        )
        self._weights = [1 / fabric.size] * fabric.size
        self._scratch = Scratch(self.model)

    def broadcast(self, x: Array) -> None:
        if not self._is_leader:
            self._barrier()
            return
        if x is not self.model:
            np.copyto(self.model, x)
        self._barrier.arrive()

    def reduce(self, g: Array, part: slice) -> None:
        if not self._is_leader:
            self._barrier.arrive()
            return
        self._barrier()
        self.average_into(g, g, part)

    def average_into(self, out: Array, own: Array, part: slice) -> None:
        """On the leader, average a `part` that the members have written; no wait."""
        if (mean := out[part]).size:
            others = (gradient[part] for gradient in self._gradients)
            weighted_sum(
                self._weights,
                [mean if own is out else own[part], *others],
                mean,
                self._scratch,
            )

    def close(self) -> None:
        self._gradients.clear()
        self.model = self.gradient = np.zeros(0, self.model.dtype)
        self._barrier.close()
        self._segment.free()


class MpiGroupVectors:
    """`GroupVectors` with MPI's collectives."""

    path = "mpi"

    def __init__(self, fabric: MpiFabric, length: int, dtype: DTypeLike) -> None:
        check_count(length)
        self._fabric = fabric
        self.model: Array = np.zeros(length, dtype)
        self.gradient: Array = np.zeros(length, dtype)

    def broadcast(self, x: Array) -> None:
        self._fabric.wait(self._fabric.comm.Ibcast(x))

    def reduce(self, g: Array, part: slice) -> None:
        fabric, values = self._fabric, g[part]
        if fabric.rank:
            fabric.wait(fabric.comm.Ireduce(values, None))
        else:
            fabric.wait(fabric.comm.Ireduce(MPI.IN_PLACE, values))
            values *= 1 / fabric.size

    def close(self) -> None:
        pass


class StagedGroupVectors:
    """`GroupVectors` in GPU memory, copied through the `host` transport."""

    path = "staged"

    def __init__(
        self,
        host: GroupVectors,
        device: Device,
        timer: StagingTimer,
        *,
        is_leader: bool,
    ) -> None:
        self._host, self._timer, self._is_leader = host, timer, is_leader
        like = host.model[:0] if is_leader else host.model
        self.model, self.gradient = device.put(like), device.put(like)

    def broadcast(self, x: Array) -> None:
        host = self._host
        if self._is_leader:
            self._copy(x, host.model)
        host.broadcast(host.model)
        if not self._is_leader:
            self._copy(host.model, x)

    def reduce(self, g: Array, part: slice) -> None:
        staged = self._host.gradient
        if not staged[part].size:
            return
        self._copy(g[part], staged[part])
        self._host.reduce(staged, part)
        if self._is_leader:
            self._copy(staged[part], g[part])

    def _copy(self, values: Array, out: Array) -> None:
        with self._timer:
            arrays.copy(values, out)

    def close(self) -> None:
        self._host.close()
