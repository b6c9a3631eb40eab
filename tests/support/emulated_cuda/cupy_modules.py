"""The modules ``cupy`` and ``cupyx``, assembled from their emulated parts."""

import sys
from functools import partial
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from types import ModuleType, SimpleNamespace

import numpy as np

from dsgd_bench.arrays import cublas
from tests.support.emulated_cuda import (
    arrays,
    driver,
    kernels,
    libcuda,
    nccl,
    runtime,
    streams,
)

FUNCTIONS = "copyto empty empty_like full multiply ones zeros zeros_like"
"""Those that the package calls by name; it reaches the others through NumPy."""


class Device:
    compute_capability = "90"

    def __init__(self, number):
        self.id = number
        self.pci_bus_id = f"0000:{driver.list_visible_devices()[number]:02}:00.0"

    def use(self):
        driver.set_device(self.id)
        libcuda.make_context_current()


class MemoryPool:
    """Memory is not pooled, and has no limit."""

    def get_limit(self):
        return 0

    def used_bytes(self):
        return 0

    def total_bytes(self):
        return 0

    def set_limit(self, size):
        pass

    def free_all_blocks(self):
        pass


class MemoryHook:
    """A hook is never called, since there is no pool."""

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        pass


def _add_module(name: str, **members: object) -> ModuleType:
    module = sys.modules[name] = module_from_spec(ModuleSpec(name, None))
    vars(module).update(members)
    return module


def install() -> None:
    cuda = _add_module(
        "cupy.cuda",
        is_available=lambda: True,
        Device=Device,
        Event=streams.Event,
        Stream=streams.Stream,
        get_current_stream=streams.get_current_stream,
        MemoryHook=MemoryHook,
        MemoryPointer=lambda memory, offset: memory + offset,
        UnownedMemory=lambda address, nbytes, owner, device: address,
        device=SimpleNamespace(get_cublas_handle=lambda: 0),
        driver=SimpleNamespace(CUDADriverError=runtime.CUDADriverError),
        memory=SimpleNamespace(OutOfMemoryError=MemoryError),
        nccl=nccl,
        runtime=runtime,
    )
    _add_module(
        "cupy",
        __version__="14.2.0",
        cuda=cuda,
        array=runtime.staged_array,
        ndarray=arrays.ndarray,
        RawModule=kernels.RawModule,
        get_default_memory_pool=MemoryPool,
        get_default_pinned_memory_pool=lambda: SimpleNamespace(
            free_all_blocks=runtime.cached_pinned.clear
        ),
        **{name: partial(arrays.call, getattr(np, name)) for name in FUNCTIONS.split()},
    )
    _add_module("cupyx", empty_pinned=runtime.empty_pinned)
    cublas.Cublas = kernels.Cublas
