"""Set-up of ``torch.distributed`` beside MPI, under any launcher."""

import atexit
import os
import socket
import uuid
from functools import cache
from typing import Any

import torch
import torch.distributed as dist

from dsgd_bench.errors import LaunchError, LoopError
from dsgd_bench.host import environment
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.torchrun import placement

CALL = "called init_process_group()"
LOOPBACK = "127.0.0.1"


def init_process_group(backend: str | None = None, **options: Any) -> None:
    """Initialize ``torch.distributed`` with the ranks of the MPI job; collective.

    Under ``mpiexec``, under ``srun`` and without a launcher, it also sets ``RANK``,
    ``LOCAL_RANK``, ``WORLD_SIZE``, ``LOCAL_WORLD_SIZE``, ``MASTER_ADDR`` and
    ``MASTER_PORT``, as ``torchrun`` does. An existing process group is kept.

    Parameters
    ----------
    backend : str, optional
        Such as ``"gloo"`` or ``"nccl"``; by default PyTorch chooses.
    **options
        Other arguments of ``torch.distributed.init_process_group``, such as `timeout`.

    Raises
    ------
    LaunchError
        If an existing process group has other ranks, or the store is unreachable.
    """
    fabric = world.connect()
    rank, size = fabric.rank, fabric.size
    if reserved := {"init_method", "store", "rank", "world_size"} & options.keys():
        raise LaunchError(
            f"init_process_group() sets {min(reserved)} itself: remove the argument"
        )
    if dist.is_initialized():
        if (dist.get_rank(), dist.get_world_size()) != (rank, size):
            raise LaunchError(
                f"this process is rank {dist.get_rank()} of {dist.get_world_size()} in "
                f"torch.distributed, but rank {rank} of {size} in MPI: call "
                "dsgd_bench.pytorch.init_process_group() first in the script"
            )
        _export_ranks()
        return
    if world.open_blocks():
        raise LoopError(
            "init_process_group() is called inside a DistributedOptimizer block: call "
            "it first in the script"
        )
    # The store outlives a process group, and under torchrun also a restart.
    prefix = world.meet(CALL, uuid.uuid4().hex)[0]
    store = dist.PrefixStore(f"dsgd_bench/{prefix}", _store())
    _export_ranks()
    if backend is None and not torch.cuda.is_available():
        # Lightning recognizes gloo by its name, which by default is "undefined".
        backend = "gloo"
    dist.init_process_group(backend, store=store, rank=rank, world_size=size, **options)
    atexit.register(_destroy, os.getpid())


def _destroy(pid: int) -> None:
    """Disconnect before this rank waits for others, which may wait for it in gloo."""
    if pid == os.getpid() and dist.is_initialized():
        dist.destroy_process_group()


def _export_ranks() -> None:
    if placement.is_active():
        return
    fabric = world.connect()
    nodes = fabric.nodes()
    os.environ.update(
        RANK=str(fabric.rank),
        WORLD_SIZE=str(fabric.size),
        LOCAL_RANK=str(world.get_local_rank()),
        LOCAL_WORLD_SIZE=str(nodes.count(nodes[fabric.rank])),
    )


@cache
def _store() -> dist.Store:
    """Connect to torchrun's store, or to one that rank 0 serves; collective."""
    has_joined_by_store = placement.is_active() and world.get_world_size() > 1
    if has_joined_by_store or placement.has_shared_store():
        place = placement.Placement.read()
        return dist.TCPStore(place.host, place.port)
    is_server = world.get_rank() == 0
    store, outcome = None, None
    if is_server:
        try:
            store = _serve()
            outcome = store.host, store.port, ""
        except (OSError, RuntimeError) as error:
            outcome = "", 0, str(error).partition("\n")[0]
    host, port, failure = world.meet(CALL, outcome)[0]
    if failure:
        raise LaunchError(
            f"rank 0 cannot serve the store of torch.distributed ({failure}): correct "
            "or unset MASTER_ADDR and MASTER_PORT"
        )
    os.environ.update(MASTER_ADDR=host, MASTER_PORT=str(port))
    try:
        return store or dist.TCPStore(host, port)
    except RuntimeError:
        raise LaunchError(
            f"rank {world.get_rank()} cannot reach rank 0 at {host}:{port}: set "
            "MASTER_ADDR to an address of rank 0's node that all nodes can reach"
        ) from None


def _serve() -> dist.TCPStore:
    """Start a store, which only this node can reach if it holds all ranks."""
    host = os.environ.get("MASTER_ADDR")
    port = environment.read_integer("MASTER_PORT") or 0
    if port >= 2**16:
        raise OSError(f"there is no port {port}")
    descriptor = None
    if len(world.node_sizes()) == 1:
        listener = socket.create_server((LOOPBACK, port))
        host, port, descriptor = LOOPBACK, listener.getsockname()[1], listener.detach()
    host = host or socket.gethostname()
    socket.getaddrinfo(host, port)  # the store would retry for minutes
    return dist.TCPStore(
        host,
        port,
        is_master=True,
        wait_for_workers=False,
        multi_tenant=True,
        master_listen_fd=descriptor,
    )
