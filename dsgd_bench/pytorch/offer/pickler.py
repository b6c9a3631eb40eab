"""The pickling of a running script's objects, for processes that never ran it.

cloudpickle stores the script's own classes and functions by value. Other modules are
stored by name, and imported again when the objects are loaded.
"""

import inspect
import mmap
import operator
from functools import partial
from types import FunctionType
from typing import Any

import cloudpickle
import numpy as np
import torch
from torch.nn.parallel import DataParallel, DistributedDataParallel

from dsgd_bench.problems.pytorch.wrappers import wrapped_attribute

BACKEND_LINKS = "_torchdynamo_orig_backend", "_torchdynamo_orig_callable"
"""The attribute that leads from a layer of TorchDynamo to the next; it was renamed."""


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Drops DDP's wrapper, keeps ``torch.compile``, and leaves mapped files on disk."""

    def reducer_override(self, value: Any) -> Any:
        """Return how to rebuild an object; see `pickle.Pickler`."""
        if isinstance(value, DistributedDataParallel | DataParallel):
            return operator.getitem, ([value.module], 0)
        if isinstance(value, torch.nn.Module) and wrapped_attribute(value):
            known = read_compile_options(value.forward) or {}
            return partial(torch.compile, **known), (value._orig_mod,)
        if (options := read_compile_options(value)) is not None:
            return partial(torch.compile, **options), (
                value._torchdynamo_orig_callable,
            )
        if isinstance(value, np.memmap) and (reduced := _reduce_memory_map(value)):
            return reduced
        return super().reducer_override(value)


def read_compile_options(function: Any) -> dict[str, Any] | None:
    """Return the arguments with which a function was compiled; None if it was not.

    PyTorch has no public interface for them. ``mode`` is a set of Inductor's options.
    """
    if not isinstance(function, FunctionType):
        return None
    if not hasattr(function, "_torchdynamo_orig_callable"):
        return None
    backend: Any = inspect.getclosurevars(function).nonlocals.get("callback")
    while backend is not None and not hasattr(backend, "dynamic"):
        links = (getattr(backend, x) for x in BACKEND_LINKS if hasattr(backend, x))
        backend = next(links, None)
    if backend is None:
        return None
    if hasattr(backend, "compiler_fn"):
        options = {"backend": backend.compiler_fn, **backend.kwargs}
    else:
        options = {"options": dict(backend.config) or None}
    return options | {"dynamic": backend.dynamic}


def _reduce_memory_map(array: np.memmap[Any, Any]) -> tuple[Any, ...] | None:
    """Return how to map a file again; None if the array's values are not in one."""
    whole: Any = array
    while isinstance(whole.base, np.ndarray):
        whole = whole.base
    is_mapped = isinstance(whole, np.memmap) and isinstance(whole.base, mmap.mmap)
    if not (is_mapped and whole.filename) or whole.mode == "c":
        return None
    if array is not whole:
        offset = array.ctypes.data - whole.ctypes.data
        return np.ndarray, (array.shape, array.dtype, whole, offset, array.strides)
    mode = "r" if whole.mode == "r" else "c"  # a trial never writes to the file
    order = "F" if np.isfortran(whole) else "C"
    layout = whole.offset, whole.shape, order
    return np.memmap, (str(whole.filename), whole.dtype, mode, *layout)
