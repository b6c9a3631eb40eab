"""Shared-memory transport for host vectors within a node.

As for GPU vectors, the transport is chosen once per run and recorded:

``shared``
    Windows and vectors to be averaged are in memory that all ranks of a node have
    mapped. Inter-node transfers still use MPI.
``mpi``
    All transfers use MPI.

Control words (locks, versions) use MPI's atomic operations, or the CPU's if the
transport is ``shared``, all ranks are on one node and all have the C extension.

The two kinds are never mixed, because they are not atomic with respect to each other.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any, Literal, cast

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.errors import ConfigError, FabricError
from dsgd_bench.fabric.base import Fabric, VectorWindow, WordWindow
from dsgd_bench.fabric.mpi import job_cache
from dsgd_bench.fabric.mpi.all_reduce import AllReduces
from dsgd_bench.fabric.mpi.all_reduce_choice import (
    choose_all_reduces,
    create_cross_node_all_reduces,
)
from dsgd_bench.fabric.mpi.atomic_words import (
    AtomicBarrier,
    AtomicWordWindow,
    has_cpu_atomics,
)
from dsgd_bench.fabric.mpi.fabric import HostTransport, MpiFabric
from dsgd_bench.fabric.mpi.node_memory import NodeBarrier, SharedSegment, SharedVector
from dsgd_bench.fabric.mpi.node_reducer import NodeReducer, SharedAllReduce
from dsgd_bench.fabric.mpi.window import (
    MpiVectorWindow,
    MpiWordWindow,
    allocate_shared_window,
    allocate_window,
)
from dsgd_bench.fabric.wrapped import WrappedFabric
from dsgd_bench.host import shared_memory

if TYPE_CHECKING:
    from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat

HostTransportSetting = Literal["auto", "shared", "mpi"]

MAX_SHARED_VECTORS = 4
"""Model-sized vectors per rank that an algorithm may keep in shared memory."""

TEST_ELEMENTS = 1024
"""Number of elements written and read back to verify that memory is shared."""

PASSED_TEST_KEY = "shared memory works"


def create_host_fabric(
    fabric: MpiFabric, requested: HostTransportSetting, model_bytes: int
) -> Fabric:
    """Return a fabric for vectors in host memory; collective.

    Parameters
    ----------
    requested : str
        ``"shared"``, ``"mpi"``, or ``"auto"`` for shared memory where that works.
    model_bytes : int
        Model size in bytes, which determines the shared memory required, and the
        sizes at which the all-reduce is timed.

    Raises
    ------
    ConfigError
        If ``"shared"`` is requested but shared memory is unavailable.
    """
    node = cast(
        MPI.Intracomm, fabric.comm.Split_type(MPI.COMM_TYPE_SHARED, fabric.rank)
    )
    transport = choose_transport(fabric, node, requested, model_bytes)
    choose_all_reduces(fabric, model_bytes)
    if transport.vectors == "mpi":
        node.Free()
        fabric.transport = transport
        return fabric
    return SharedMemoryFabric(fabric, node, transport, model_bytes)


def choose_transport(
    fabric: MpiFabric,
    node: MPI.Intracomm,
    requested: HostTransportSetting,
    model_bytes: int,
) -> HostTransport:
    """Test shared memory on each `node` and choose the transport; collective.

    Raises
    ------
    ConfigError
        If ``"shared"`` is requested but shared memory is unavailable.
    """
    if requested == "mpi":
        return HostTransport("mpi", "requested")
    if max(fabric.gather(node.size)) == 1:
        reason = "no two ranks share a node"
    else:
        reason = _check_free_memory(fabric, node, model_bytes) or _test_shared_memory(
            fabric, node
        )
    if not reason:
        return HostTransport("shared", "the shared-memory test passed")
    if requested == "shared":
        raise ConfigError(
            f"transport is 'shared', but {reason}: use 'mpi', or 'auto' to select a "
            "transport that works"
        )
    return HostTransport("mpi", reason)


def _check_free_memory(fabric: Fabric, node: MPI.Intracomm, model_bytes: int) -> str:
    """Return a message if any node has too little shared memory, else ``""``."""
    needed = MAX_SHARED_VECTORS * node.size * model_bytes
    available = shared_memory.free_bytes()
    shortage = ""
    if available is not None and available < needed:
        details = shared_memory.shortage_message(needed, available)
        shortage = f"{node.size} ranks on one node {details}"
    return next(filter(None, fabric.gather(shortage)), "")


def _test_shared_memory(fabric: MpiFabric, node: MPI.Intracomm) -> str:
    """Return why ranks of a node cannot share memory; empty if they can."""
    has_passed = job_cache.take(fabric, PASSED_TEST_KEY)
    reason = "" if has_passed else _exchange_test_values(fabric, node)
    if not reason:
        job_cache.put(fabric, PASSED_TEST_KEY, value=True)
    return reason


def _exchange_test_values(fabric: Fabric, node: MPI.Intracomm) -> str:
    segment, failure = None, ""
    try:
        segment = SharedSegment(node, TEST_ELEMENTS, np.float64)
        segment.local[:] = fabric.rank + 1
        segment.sync()
    except FabricError as error:
        failure = str(error)
    failures = fabric.gather(failure)
    if segment is not None and not any(failures):
        segment.sync()
        ranks = node.allgather(fabric.rank)
        correct = all(
            (vector == rank + 1).all()
            for vector, rank in zip(segment.vectors, ranks, strict=True)
        )
        mismatch = "ranks on a node do not see each other's writes"
        failures = fabric.gather("" if correct else mismatch)
    if segment is not None:
        segment.free()
    return next(filter(None, failures), "")


class SharedMemoryFabric(WrappedFabric):
    """A fabric that accesses vectors on the same node through shared memory.

    Parameters
    ----------
    node : MPI.Intracomm
        The ranks of this node, in global rank order; freed by `close`.
    model_bytes : int
        Size of the largest vector that is expected.
    """

    def __init__(
        self,
        fabric: MpiFabric,
        node: MPI.Intracomm,
        transport: HostTransport,
        model_bytes: int = 0,
    ) -> None:
        super().__init__(fabric)
        self.transport = transport
        self._mpi, self._node = fabric, node
        self._ranks: list[int] = node.allgather(fabric.rank)
        self.reach = frozenset(self._ranks)
        self._cpu_atomics = node.size == fabric.size and all(
            node.allgather(has_cpu_atomics())
        )
        self._barrier = (
            AtomicBarrier(fabric)
            if self._cpu_atomics
            else NodeBarrier(node, fabric.until)
        )
        sizes = fabric.gather(node.size)
        self._slice_count = min(sizes)
        self._create_window = (
            allocate_shared_window if node.size == fabric.size else allocate_window
        )
        self._cross_node: AllReduces | None = None
        self.all_reduce_provenance: dict[str, Any] = {}
        if node.size < fabric.size:
            slice_bytes = model_bytes // self._slice_count
            self._cross_node, table = create_cross_node_all_reduces(
                fabric, self._split_across_nodes(), slice_bytes
            )
            self.all_reduce_provenance = table.describe(slice_bytes)
        self._reducer = NodeReducer(
            fabric, node, self._cross_node, cpu_atomics=self._cpu_atomics
        )
        self._vectors: dict[int, SharedVector] = {}
        self._spare: list[SharedVector] = []

    def _split_across_nodes(self) -> MPI.Intracomm | None:
        """Return the communicator of the ranks with this local rank on each node."""
        local_rank = self._node.rank
        color = local_rank if local_rank < self._slice_count else MPI.UNDEFINED
        cross_node = self._mpi.comm.Split(color, self.rank)
        return (
            cross_node if isinstance(cross_node, MPI.Intracomm) and cross_node else None
        )

    def zeros_like(self, x: Array) -> Array:
        """Allocate zeros like `x` in this node's shared memory; collective."""
        for index, vector in enumerate(self._spare):
            if vector.local.size == x.size and vector.local.dtype == x.dtype:
                del self._spare[index]
                vector.local[:] = 0
                break
        else:
            rank_and_slice_counts = self.size, self._slice_count
            vector = SharedVector(
                self._node,
                self._cross_node,
                self._barrier,
                x,
                rank_and_slice_counts,
            )
        self._vectors[id(vector.local)] = vector
        return vector.local

    def peers(self, x: Array) -> dict[int, Array]:
        """Return the vectors that this node's ranks allocated together with `x`."""
        return dict(zip(self._ranks, self._vectors[id(x)].vectors, strict=True))

    def reclaim(self) -> None:
        self._spare += self._vectors.values()
        self._vectors.clear()

    def average(self, x: Array) -> None:
        """Average `x` in place, through shared memory if it came from `zeros_like`."""
        vector = self._vectors.get(id(x))
        if vector is None:
            self._fabric.average(x)
            return
        entered = self.now()
        vector.average()
        self._mpi.met(x.nbytes, entered)

    def averaging(self, x: Array) -> AbstractContextManager[None]:
        """Average `x` during a block, in shared memory if `zeros_like` allocated it.

        It may be a slice of such a vector, which must be the same on all ranks.
        """
        for vector in self._vectors.values():
            if (parts := vector.own_parts_of(x)) is not None:
                return SharedAllReduce(self._reducer, parts, x.nbytes)
        return self._fabric.averaging(x)

    def sixteen_bit_averaging_of(
        self, form: "SixteenBitFormat", x: Array
    ) -> AbstractContextManager[None] | None:
        """Return `averaging` in 16 bits, or None if neither fabric has one for `x`."""
        for vector in self._vectors.values():
            if (parts := vector.own_parts_of(x)) is not None:
                return SharedAllReduce(self._reducer, parts, 2 * x.size, form)
        return self._mpi.sixteen_bit_averaging_of(form, x)

    def vectors(self, length: int, like: NDArray[Any]) -> VectorWindow:
        return MpiVectorWindow(
            self._mpi, length, like.dtype, self._create_window, self.reach
        )

    def words(self, count: int) -> WordWindow:
        if self._cpu_atomics:
            return AtomicWordWindow(self._mpi, count)
        return MpiWordWindow(self._mpi, count, self._create_window, self.reach)

    @contextmanager
    def subgroup(self, ranks: Sequence[int]) -> Iterator[Fabric | None]:
        """Open a fabric over `ranks`; see `base.DivisibleFabric`."""
        with self._mpi.subgroup(ranks) as part:
            fabric = create_host_fabric(part, "auto", 0) if part else None
            yield fabric
            if isinstance(fabric, SharedMemoryFabric):
                fabric.close()

    def wait_idle(self) -> None:
        """Wait for all ranks; see `base.DivisibleFabric`."""
        self._mpi.wait_idle()

    def close(self) -> None:
        """Free all shared memory, but not the wrapped fabric; collective."""
        self._reducer.close()
        self.reclaim()
        for vector in self._spare:
            vector.free()
        self._spare.clear()
        self._barrier.close()
        if self._cross_node is not None:
            self._cross_node.close()
            self._cross_node.comm.Free()
        self._node.Free()
