"""``cupy.cuda.runtime``, with CUDA's names: copies, pinned memory and IPC."""
# ruff: noqa: N802, N816

import ctypes
import mmap
import os
import sys
import weakref
from dataclasses import dataclass
from types import SimpleNamespace

import numpy as np

from tests.support.emulated_cuda import arrays, driver, libcuda

is_hip = False
memcpyHostToDevice, memcpyDefault = 1, 4
IPC_HANDLE_BYTES = 64

getDevice, streamWaitEvent = driver.get_device, driver.wait_event


ERROR_NAMES = {
    1: "cudaErrorInvalidValue",
    2: "cudaErrorMemoryAllocation",
    100: "cudaErrorNoDevice",
    712: "cudaErrorHostMemoryAlreadyRegistered",
    713: "cudaErrorHostMemoryNotRegistered",
}


class CUDARuntimeError(RuntimeError):
    def __init__(self, status):
        super().__init__(ERROR_NAMES.get(status, f"error {status}"))
        self.status = status


class CUDADriverError(RuntimeError):
    """Never raised, since no module is loaded."""


def check_status(status):
    if status:
        raise CUDARuntimeError(status)


def getDeviceCount():
    if not (devices := driver.list_visible_devices()):
        raise CUDARuntimeError(100)
    return len(devices)


def getDeviceProperties(number):
    return {
        "name": b"emulated",
        "totalGlobalMem": driver.DEVICE_BYTES,
        "major": 9,
        "minor": 0,
        "multiProcessorCount": 1,
    }


def runtimeGetVersion():
    return 13000


driverGetVersion = runtimeGetVersion


def memGetInfo():
    return driver.free_bytes(getDevice()), driver.capacity()


def _is_on_a_gpu(address):
    """Return whether an address is in this process's GPU memory, or in a peer's."""
    return driver.is_on_device(address) or any(
        0 <= address - start < block.nbytes for start, block in _blocks.copy().items()
    )


def memcpyAsync(target, source, nbytes, kind, stream):
    """Copy at once. The driver withholds the result if the target is pinned."""
    reads, writes = ([arrays.view_memory(at, nbytes, "B")] for at in (source, target))
    arrays.launch("memcpyAsync", reads, writes, stream)
    ctypes.memmove(target, source, nbytes)
    if _is_on_a_gpu(source) != _is_on_a_gpu(target):
        driver.crossed_bus(nbytes)
    if driver.is_pinned(target):
        driver.copied_to_host(stream, target, nbytes)
    driver.copied_from_host(stream, source, nbytes)


def empty_pinned(length, dtype):
    values = np.empty(length, dtype)
    driver.pin(values.ctypes.data, values.nbytes)
    weakref.finalize(values, driver.unpin, values.ctypes.data)
    return values


_allocated: dict[int, np.ndarray] = {}
_registered: dict[int, int] = {}
cached_pinned: set[int] = set()
"""Sizes of the blocks that ``cupy.array`` has left in CuPy's pool of pinned memory."""


def pinned_bytes():
    """Return the host memory that is locked now, apart from small staging slots."""
    allocated = sum(block.nbytes for block in _allocated.values())
    return allocated + sum(_registered.values()) + sum(cached_pinned)


def staged_array(values, dtype=None):
    """Act as ``cupy.array``, which stages in a block of the next power of two."""
    result = arrays.array(values, dtype)
    if not isinstance(values, arrays.ndarray):
        cached_pinned.add(1 << (result.nbytes - 1).bit_length())
    return result


def hostAlloc(nbytes, flags):
    block = empty_pinned(nbytes, np.uint8)
    _allocated[block.ctypes.data] = block
    return block.ctypes.data


def freeHost(address):
    driver.synchronize_device()
    del _allocated[address]


def register_host_memory(address, nbytes, flags):
    """Map host memory. Other ranks may write to it, so no copy to it is withheld."""
    if not (status := libcuda.register(address, nbytes, flags)):
        driver.map_host(address, nbytes)
        _registered[address] = nbytes
    return status


def unregister_host_memory(address):
    if not (status := libcuda.unregister(address)):
        assert _registered.pop(address, None), "another library registered this memory"
        driver.unmap_host(address)
    return status


def hostRegister(address, nbytes, flags):
    check_status(register_host_memory(address, nbytes, flags))


def hostUnregister(address):
    check_status(unregister_host_memory(address))


def pointerGetAttributes(address):
    """Describe host memory, which has an address on the GPU if it is registered."""
    return SimpleNamespace(devicePointer=address * libcuda.is_registered(address))


@dataclass
class _SharedBlock:
    """Memory that other processes can open by the path of its descriptor."""

    descriptor: int
    memory: mmap.mmap
    nbytes: int
    counted_bytes: int


_blocks: dict[int, _SharedBlock] = {}


def _map(descriptor: int, counted_bytes: int) -> int:
    memory = mmap.mmap(descriptor, 0)
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    _blocks[address] = _SharedBlock(descriptor, memory, len(memory), counted_bytes)
    driver.allocated(getDevice(), address, counted_bytes)
    return address


def malloc(nbytes):
    descriptor = os.memfd_create("emulated-cuda")
    os.ftruncate(descriptor, nbytes)
    return _map(descriptor, nbytes)


def ipcGetMemHandle(address):
    """Return a path, padded like a real handle with bytes that are not ASCII."""
    path = f"/proc/{os.getpid()}/fd/{_blocks[address].descriptor}\0".encode()
    return path.ljust(IPC_HANDLE_BYTES, b"\xc1")


def ipcOpenMemHandle(handle, flags):
    if sys.modules["cupy"].__version__ == "14.3.0" and not handle.isascii():
        raise OverflowError("value too large to convert to char")
    return _map(os.open(handle.partition(b"\0")[0], os.O_RDWR), 0)


def free(address):
    driver.synchronize_device()
    block = _blocks.pop(address)
    driver.freed(getDevice(), address, block.counted_bytes)
    block.memory.close()
    os.close(block.descriptor)


ipcCloseMemHandle = free
