"""Pinned host memory for staging MPI transfers, and GPU memory shared by CUDA IPC.

This module and `cuda.py` are the only ones that import CuPy. With unified virtual
addressing, a copy between any two of these buffers is a single call.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

import cupy
import numpy as np
from cupy.cuda import runtime
from numpy.typing import DTypeLike, NDArray

from dsgd_bench.arrays import hip
from dsgd_bench.arrays.cuda import (
    PINNED_POOL,
    PLATFORM,
    SideStream,
    explain_pinning_failure,
    has_status,
    start_copy,
)
from dsgd_bench.arrays.gpu_platforms import ALREADY_REGISTERED, ROCM
from dsgd_bench.arrays.kernels import address
from dsgd_bench.errors import GpuError

CHUNK_BYTES = 4 * 2**20
"""Chunk size of pipelined transfers: large enough for full copy and send bandwidth, and
small enough that copying the next chunk overlaps with sending the current one."""

PORTABLE_AND_MAPPED = 1 | 2
LAZY_PEER_ACCESS = 1

IpcHandle = bytes
"""CUDA IPC handle with which another process opens a vector."""


def empty_pinned_like(like: NDArray[Any]) -> NDArray[Any]:
    """Return a pinned (page-locked) host vector with the size and dtype of `like`."""
    return PINNED_POOL.empty(like.size, like.dtype)


def start_side_copy(
    stream: SideStream, values: NDArray[Any], out: NDArray[Any]
) -> Callable[[], None]:
    """Copy on `stream`, after this thread's queued work; return a wait for the copy."""
    stream.follow()
    with stream.current():
        start_copy(values, out)
        event = cupy.cuda.Event(disable_timing=True)
        event.record()
    return event.synchronize  # type: ignore[no-any-return]


@cache
def _hip_runtime() -> hip.HipRuntime:
    library = hip.open_linked_libraries(hip.RUNTIME_EXTENSION)
    return hip.HipRuntime(library, runtime.check_status)


def _register(start: int, nbytes: int) -> bool:
    """Page-lock and map host memory; return False if any is registered already."""
    register = _hip_runtime().register if PLATFORM is ROCM else runtime.hostRegister
    try:
        with explain_pinning_failure(nbytes):
            register(start, nbytes, PORTABLE_AND_MAPPED)
    except runtime.CUDARuntimeError as error:
        if not has_status(error, ALREADY_REGISTERED):
            raise
        return False
    return True


def _find_device_address(host_address: int) -> int:
    """Return the address that kernels use for host memory; 0 if it is not mapped."""
    if PLATFORM is ROCM:
        return _hip_runtime().find_device_address(host_address)
    return int(runtime.pointerGetAttributes(host_address).devicePointer)


class MappedHostMemory:
    """Mapped (zero-copy) host memory, which GPU kernels access directly over the bus.

    The MPI library may have registered the memory already, as UCX's CUDA module does
    for every window. That registration is used, and left for the library to remove.

    Parameters
    ----------
    memory : NDArray
        Contiguous host array, registered with the driver until `close`.

    Attributes
    ----------
    view : array
        CuPy view of the same memory.

    Raises
    ------
    GpuError
        If the memory cannot be page-locked, or only a part of it is registered.
    """

    def __init__(self, memory: NDArray[Any]) -> None:
        self._address = address(memory)
        self._owns_registration = _register(self._address, memory.nbytes)
        start, last = _find_device_address(self._address), memory.nbytes - 1
        if not self._owns_registration and not (
            start and _find_device_address(self._address + last) == start + last
        ):
            raise GpuError(
                f"another library has page-locked only a part of {memory.nbytes:,} "
                "bytes of host memory that the GPU must access: turn off the MPI "
                "library's GPU support, for example with UCX_TLS=^cuda, and do not "
                "set gpu.transport = 'gpu-aware'"
            )
        self.view = view_at(start, memory.size, memory.dtype, memory)

    def close(self) -> None:
        """Undo this object's registration; the memory must still be allocated."""
        if self._owns_registration and PLATFORM is ROCM:
            _hip_runtime().unregister(self._address)
        elif self._owns_registration:
            runtime.hostUnregister(self._address)
        del self.view


class IpcVector:
    """A GPU vector that other processes on this host can open through CUDA IPC.

    Parameters
    ----------
    length : int
        Number of elements, which are initialized to zero.

    Attributes
    ----------
    vector : array
        The vector. It has its own allocation, because IPC shares whole allocations.
    handle : bytes
        IPC handle to pass to `PeerIpcVector`.
    """

    def __init__(self, length: int, dtype: DTypeLike) -> None:
        dtype = np.dtype(dtype)
        nbytes = max(1, length) * dtype.itemsize
        if PLATFORM is ROCM:
            self._address = _hip_runtime().allocate_fine_grained(nbytes)
        else:
            self._address = runtime.malloc(nbytes)
        self.vector = view_at(self._address, length, dtype)
        self.vector[...] = 0
        cupy.cuda.get_current_stream().synchronize()
        self.handle: IpcHandle = runtime.ipcGetMemHandle(self._address)

    def close(self) -> None:
        """Free the memory. All other processes must have closed it first."""
        del self.vector
        runtime.free(self._address)


class PeerIpcVector:
    """Another process's `IpcVector` vector, opened by its handle, length and dtype."""

    def __init__(self, handle: IpcHandle, length: int, dtype: DTypeLike) -> None:
        self._address = runtime.ipcOpenMemHandle(handle, LAZY_PEER_ACCESS)
        self.vector = view_at(self._address, length, np.dtype(dtype))

    def close(self) -> None:
        """Unmap the other process's memory."""
        del self.vector
        runtime.ipcCloseMemHandle(self._address)


def view_at(
    start_address: int, length: int, dtype: np.dtype[Any], owner: object = None
) -> NDArray[Any]:
    """Return the vector at an address that CuPy did not allocate.

    It is attributed to the current device, which has the address mapped. Otherwise
    CuPy would attribute a peer's memory to the peer, and its ufuncs would warn.
    """
    nbytes = max(1, length) * dtype.itemsize
    memory = cupy.cuda.UnownedMemory(start_address, nbytes, owner, runtime.getDevice())
    pointer = cupy.cuda.MemoryPointer(memory, 0)
    return cupy.ndarray(length, dtype, pointer)  # type: ignore[no-any-return]
