"""The average of the ranks' models, and the combination of their other tensors."""

import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING

import numpy as np
import torch
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, gpu_kernels, on_gpu, to_host
from dsgd_bench.arrays.kernels import BLOCK_THREADS
from dsgd_bench.pytorch.parameters import shards
from dsgd_bench.pytorch.parameters.model import copy_if_different
from dsgd_bench.pytorch.settings import BufferRule

if TYPE_CHECKING:
    from dsgd_bench.fabric.gpu.ipc_collectives import IpcCollectives
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

SUM_ELEMENTS = 2**27
"""Elements per all-reduce; some MPI libraries take fewer than 2^31 in a call."""

STATISTICS = ("running_mean", "running_var")
"""Names of the buffers whose average is known to be meaningful."""

Tensors = dict[str, torch.Tensor]


def checksum(tensors: Iterable[torch.Tensor]) -> int:
    """Return the CRC-32 of the tensors' values."""
    value = 0
    for tensor in filter(torch.numel, tensors):
        value = zlib.crc32(_host_bytes(tensor).data, value)
    return value


def _host_bytes(tensor: torch.Tensor) -> NDArray[np.uint8]:
    # A copy, because a tensor can never be resized after a call of `numpy`.
    host = torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu")
    return np.asarray(host.copy_(tensor.detach()).view(-1).view(torch.uint8))


def _checksum_vector(x: Array) -> int:
    if not on_gpu(x):
        return zlib.crc32(x.data)
    sums = np.zeros_like(x, np.uint64, shape=(BLOCK_THREADS,))
    gpu_kernels().checksum(x, 0, sums)
    return int(to_host(sums).sum())


def broadcast_vector(
    fabric: "MpiFabric", x: Array, root: int, ipc: "IpcCollectives | None"
) -> None:
    """Copy `x` of rank `root` to all ranks; a vector on a GPU needs `ipc`."""
    if ipc is None:
        fabric.broadcast(x.view(np.uint8), root)
    else:
        ipc.broadcast(x, root)


def average_vector(
    fabric: "MpiFabric",
    x: Array,
    workers: int,
    weight: float = 1.0,
    ipc: "IpcCollectives | None" = None,
) -> bool:
    """Replace a vector by the mean over the workers; return whether they differed.

    Each counts with its `weight`. Equal vectors are not summed, which would round them.
    A vector on a GPU needs `ipc`.
    """
    checksums, weights = zip(*fabric.gather((_checksum_vector(x), weight)), strict=True)
    if len(set(checksums)) == 1:
        return False
    if len(set(checksums[:workers])) == 1:
        broadcast_vector(fabric, x, 0, ipc)
        return False
    if fabric.rank >= workers or not weight:
        x.fill(0.0)
    elif weight != 1.0:
        x *= weight
    for start in range(0, x.size, SUM_ELEMENTS):
        (ipc or fabric).sum(x[start : start + SUM_ELEMENTS])
    x /= sum(weights[:workers])
    return True


def untrained_tensors(module: torch.nn.Module, frozen: Iterable[str] = ()) -> Tensors:
    """Return a module's dense buffers, and the parameters whose names are `frozen`."""
    tensors = dict(module.named_buffers())
    tensors |= {name: module.get_parameter(name) for name in frozen}
    return {
        name: shards.local(tensor)
        for name, tensor in tensors.items()
        if tensor.layout == torch.strided and shards.local(tensor).numel()
    }


def is_averaged(name: str, rule: BufferRule | None) -> bool:
    """Return whether a buffer is averaged; the mean of a codebook would be wrong."""
    return name.endswith(STATISTICS) if rule is None else rule == "average"


def combine_tensors(
    fabric: "MpiFabric", tensors: Tensors, workers: int, rule: BufferRule | None
) -> Tensors:
    """Return the common value of each tensor that differs between the ranks.

    Those that `is_averaged` excludes, and integers, come from rank 0. Tensors that
    differ in shape, such as caches, are left out.
    """
    if rule == "local":
        return {}
    own = {name: (t.shape, t.dtype, checksum([t])) for name, t in tensors.items()}
    first, *others = fabric.gather(own)
    combined = {}
    for name, (shape, dtype, _) in first.items():
        entries = [other.get(name, ()) for other in others]
        is_alike = all(entry[:2] == (shape, dtype) for entry in entries)
        if not is_alike or all(entry == first[name] for entry in entries):
            continue
        if not (is_averaged(name, rule) and dtype.is_floating_point):
            data = _host_bytes(tensors[name])
            fabric.broadcast(data, 0)
            combined[name] = torch.from_numpy(data).view(dtype).view(shape)
            continue
        mean = tensors[name].detach().to("cpu", torch.float64, copy=True).contiguous()
        average_vector(fabric, mean.view(-1).numpy(), workers)
        combined[name] = mean
    return combined


def assign_tensors(module: torch.nn.Module, values: Mapping[str, torch.Tensor]) -> None:
    """Copy `values` into the buffers and parameters of the same names and shapes."""
    for name, tensor in (*module.named_buffers(), *module.named_parameters()):
        if name in values and values[name].shape == shards.local(tensor).shape:
            copy_if_different(shards.local(tensor).data, values[name])


@contextmanager
def buffers_replaced(
    module: torch.nn.Module, values: Mapping[str, torch.Tensor]
) -> Iterator[None]:
    """Give the module's buffers the `values`, and restore all of them afterwards.

    A buffer that the module replaces meanwhile, such as a cache, keeps its new tensor.
    """
    own = [(buffer, buffer.clone()) for buffer in untrained_tensors(module).values()]
    assign_tensors(module, values)
    try:
        yield
    finally:
        for buffer, saved in own:
            if buffer.shape == saved.shape:
                copy_if_different(buffer.data, saved)
