"""The local shards of a model that ``fully_shard`` (FSDP2) has sharded.

Every function treats an ordinary tensor as its own shard. PyTorch's distributed modules
are slow to import, so they are only looked up if the script has imported them.
"""

import math
import sys
from collections.abc import Sequence
from copy import deepcopy
from itertools import pairwise
from typing import Any

import torch

from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.collective.fragments import split_model
from dsgd_bench.pytorch import internals
from dsgd_bench.pytorch.internals import tree_leaves, tree_map

is_shard, local, like = internals.is_shard, internals.local, internals.like

EXAMPLE = 'fully_shard(model, mesh=mesh["shard"])'

STORED_KEYS = {"shard", "dim", "shape"}
"""The keys of the dictionary that stands for a DTensor in a saved optimizer state."""


def is_sharded(module: torch.nn.Module) -> bool:
    """Return whether any parameter of `module` is a DTensor."""
    return any(map(is_shard, module.parameters()))


def _instances(module: torch.nn.Module, name: str) -> list[Any]:
    kind = getattr(sys.modules.get("torch.distributed.fsdp"), name, ())
    return [each for each in module.modules() if isinstance(each, kind)]


def reshard(module: torch.nn.Module) -> list[Any]:
    """Free the gathered parameters that FSDP has kept; return the FSDP modules.

    After a forward pass they replace the shards in the module, and the next forward
    pass would use them even if the shards have changed.
    """
    owners = _instances(module, "FSDPModule")
    for owner in owners:
        owner.reshard()
    return owners


def mesh_size(module: torch.nn.Module, rank: int, size: int) -> int | None:
    """Return the number of ranks over which `module` is sharded; None if it is not.

    Raises
    ------
    ConfigError
        Unless all trainable parameters are sharded over the same consecutive ranks,
        and these are not all `size` ranks of the job.
    """
    managed = {id(p) for owner in reshard(module) for p in owner.parameters()}
    named = dict(module.named_parameters())
    is_flattened = any(map(internals.is_flattened, named.values()))
    if is_flattened or _instances(module, "FullyShardedDataParallel"):
        raise ConfigError(
            "the model is wrapped in FullyShardedDataParallel, which is not supported: "
            f"shard it with {EXAMPLE} instead"
        )
    meshes = {
        name: _mesh_ranks(name, parameter, is_managed=id(parameter) in managed)
        for name, parameter in named.items()
        if is_shard(parameter)
    }
    if not meshes:
        return None
    first, ranks = next(iter(meshes.items()))
    for name, parameter in named.items():
        if name not in meshes and parameter.requires_grad:
            raise ConfigError(
                f"parameter {first} is sharded but {name} is not, so FSDP does not "
                f"average its gradient: also call {EXAMPLE} on the whole model"
            )
        if meshes.get(name, ranks) != ranks:
            raise ConfigError(
                f"parameter {first} is sharded over ranks {ranks} but {name} over "
                f"{meshes[name]}: pass the same mesh to every call of fully_shard"
            )
    _check_worker(ranks, rank, size)
    return len(ranks)


def _mesh_ranks(name: str, parameter: Any, *, is_managed: bool) -> list[int]:
    placements = parameter.placements
    if not is_managed or sum(not each.is_replicate() for each in placements) > 1:
        raise ConfigError(
            f"parameter {name} is a DTensor from tensor parallelism, or from FSDP "
            f"outside the model, which is not supported: use only {EXAMPLE}, and pass "
            "that whole model"
        )
    if any(each.is_replicate() for each in placements):
        raise ConfigError(
            f"FSDP replicates parameter {name} (HSDP), and so averages the gradients "
            f"of all workers itself: pass only the shard dimension, as in {EXAMPLE}"
        )
    ranks: list[int] = parameter.device_mesh.mesh.tolist()
    return ranks


def _check_worker(ranks: list[int], rank: int, size: int) -> None:
    remedy = (
        "create the mesh with init_device_mesh(device, (workers, ranks_per_worker), "
        f'mesh_dim_names=("worker", "shard")), and call {EXAMPLE}'
    )
    theirs = torch.distributed.get_rank(), torch.distributed.get_world_size()
    if theirs != (rank, size):
        raise ConfigError(
            f"this process is rank {theirs[0]} of {theirs[1]} in torch.distributed but "
            f"rank {rank} of {size} in MPI: call init_process_group() of "
            "dsgd_bench.pytorch"
        )
    if len(ranks) == size > 1:
        raise ConfigError(
            f"the model is sharded over all {size} ranks, so FSDP averages all "
            f"gradients and there is only one worker: {remedy}"
        )
    start = rank - rank % len(ranks)
    if size % len(ranks) or ranks != list(range(start, start + len(ranks))):
        raise ConfigError(
            f"the mesh of rank {rank} has the ranks {ranks}, but the workers must be "
            f"equally large groups of consecutive ranks: {remedy}"
        )


def split_shard(parameters: Sequence[Any], size: int, count: int) -> list[slice]:
    """Return this rank's parts of the `count` fragments of the whole flat model.

    A shard keeps the order of its elements, so each is one slice of the `size` local
    elements.
    """
    whole = split_model(sum(each.numel() for each in parameters), count)
    starts = [_count_local(parameters, part.start) for part in whole]
    return [slice(*ends) for ends in pairwise([*starts, size])]


def _count_local(parameters: Sequence[Any], stop: int) -> int:
    """Return how many of the model's first `stop` elements this rank holds."""
    count = 0
    for parameter in parameters:
        if stop < parameter.numel():
            return count + _count_in_shard(parameter, stop)
        count, stop = count + local(parameter).numel(), stop - parameter.numel()
    return count


def _count_in_shard(parameter: Any, stop: int) -> int:
    if not is_shard(parameter):
        return stop
    shape, mesh, dim = (
        parameter.shape,
        parameter.device_mesh,
        parameter.placements[0].dim,
    )
    stride = math.prod(shape[dim + 1 :])
    # as torch.chunk does, FSDP fills the first ranks
    offset = -(-shape[dim] // mesh.size()) * mesh.get_local_rank() * stride
    length = local(parameter).shape[dim] * stride
    rows, rest = divmod(stop, shape[dim] * stride)
    return int(rows * length + min(max(rest - offset, 0), length))


def stored_state(optimizer: torch.optim.Optimizer) -> dict[str, Any]:
    """Return an optimizer's ``state_dict()``, with shards in place of DTensors."""
    state: dict[str, Any] = optimizer.state_dict()
    if not any(map(is_shard, _parameters(optimizer))):
        return state
    return state | {"state": tree_map(_store, state["state"])}


def host_state(optimizer: torch.optim.Optimizer) -> dict[str, Any]:
    """Return a copy of `stored_state` whose per-parameter tensors are on the host."""
    state = stored_state(optimizer)
    copies = {
        id(value): value.detach().cpu()
        for value in tree_leaves(state["state"])
        if isinstance(value, torch.Tensor) and not value.is_cpu
    }
    return deepcopy(state, copies)


def _store(value: Any) -> object:
    if not is_shard(value):
        return value
    placement = value.placements[0]
    if placement.is_partial():
        return _store(value.redistribute(placements=[_placement(None)]))
    dim = getattr(placement, "dim", None)
    return {"shard": local(value).detach(), "dim": dim, "shape": list(value.shape)}


def _placement(dim: int | None) -> Any:
    from torch.distributed.tensor import Replicate, Shard

    return Replicate() if dim is None else Shard(dim)


def _parameters(optimizer: torch.optim.Optimizer) -> Sequence[torch.Tensor]:
    return [p for group in optimizer.param_groups for p in group["params"]]


def loadable_state(
    optimizer: torch.optim.Optimizer, stored: dict[str, Any]
) -> dict[str, Any]:
    """Return the ``state_dict()`` for which `stored_state` returned `stored`."""
    sharded: Any = next(filter(is_shard, _parameters(optimizer)), None)
    if sharded is None:
        return stored

    def is_stored(value: object) -> bool:
        return isinstance(value, dict) and value.keys() == STORED_KEYS

    def restore(value: Any) -> object:
        if not is_stored(value):
            return value
        whole = torch.empty(value["shape"], device="meta")
        return type(sharded).from_local(
            value["shard"].clone(),
            sharded.device_mesh,
            [_placement(value["dim"])],
            shape=whole.shape,
            stride=whole.stride(),
        )

    return stored | {"state": tree_map(restore, stored["state"], is_leaf=is_stored)}
