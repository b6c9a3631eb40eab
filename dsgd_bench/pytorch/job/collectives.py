"""Collective operations on whole modules: comparison and broadcast."""

import pickle
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch.parameters import shards

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric


def describe_module(module: torch.nn.Module) -> dict[str, str]:
    """Return the properties of each parameter and buffer that all ranks must share."""

    def describe(tensor: torch.Tensor) -> str:
        dtype = str(tensor.dtype).removeprefix("torch.")
        place = tensor.device.type
        place += "".join(f", {each!r}" for each in getattr(tensor, "placements", ()))
        return f"{dtype} of shape {tuple(tensor.shape)} on {place}"

    parameters = {
        f"parameter {name}": describe(p) + ("" if p.requires_grad else ", frozen")
        for name, p in module.named_parameters()
    }
    buffers = {f"buffer {name}": describe(b) for name, b in module.named_buffers()}
    return parameters | buffers


def check_ranks_agree(
    world: "MpiFabric",
    local: Mapping[str, str],
    error: str,
    subject: str = "model and settings",
) -> None:
    """Raise `ConfigError` on all ranks if one differs from rank 0 or has an `error`."""
    first = broadcast_object(world, local, 0)
    differing = [key for key in {**first, **local} if first.get(key) != local.get(key)]
    if differing:
        key = differing[0]
        error = (
            f"{key} is {first.get(key, 'missing')} on rank 0 but "
            f"{local.get(key, 'missing')} on rank {world.rank}: use the same "
            f"{subject} on all ranks"
        )
    elif list(first) != list(local):
        error = (
            f"the model's parameters are in a different order on ranks 0 and "
            f"{world.rank}: do not build the model from a set"
        )
    if error := next(filter(None, world.gather(error)), ""):
        raise ConfigError(error)


def broadcast_object(world: "MpiFabric", value: object, root: int) -> Any:
    """Return the `value` of rank `root` on all ranks."""
    pickled = pickle.dumps(value) if world.rank == root else b""
    data = np.empty(world.gather(len(pickled))[root], np.uint8)
    data[: len(pickled)] = np.frombuffer(pickled, np.uint8)
    world.broadcast(data, root)
    return value if world.rank == root else pickle.loads(data.data)


def broadcast_module(world: "MpiFabric", module: torch.nn.Module) -> None:
    """Copy rank 0's parameters, including frozen ones, and buffers to all ranks."""
    broadcast_tensors(world, chain(module.parameters(), module.buffers()))


def broadcast_tensors(world: "MpiFabric", tensors: Iterable[torch.Tensor]) -> None:
    """Copy rank 0's dense tensors, or its shards of them, to all ranks."""
    for tensor in map(shards.local, tensors):
        if tensor.layout == torch.strided and tensor.numel():
            # A copy, because a tensor can never be resized after a call of `numpy`.
            host = torch.empty(tensor.shape, dtype=tensor.dtype, device="cpu")
            host.copy_(tensor.detach())
            world.broadcast(host.view(-1).view(torch.uint8).numpy(), 0)
            if world.rank and not torch.equal(host, tensor.detach().cpu()):
                tensor.detach().copy_(host)
