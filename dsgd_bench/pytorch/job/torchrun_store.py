"""The store through which the ranks meet if torchrun does not share its own.

An elastic job needs this: torchrun tells a node that joins later no address of a shared
store, and that store ends with the first node.
"""

import ctypes

import torch.distributed as dist

from dsgd_bench.errors import LaunchError
from dsgd_bench.pytorch.torchrun.placement import Placement


def serve_store(place: Placement) -> None:
    """Serve the store at ``MASTER_ADDR`` and ``MASTER_PORT`` until the process ends."""
    try:
        store = dist.TCPStore(
            place.host,
            place.port,
            is_master=True,
            wait_for_workers=False,
            multi_tenant=True,
        )
    except RuntimeError as error:
        reason = str(error).partition("\n")[0]
        raise LaunchError(
            f"rank 0 cannot serve a store on port {place.port} ({reason}): restart the "
            "job, or pass another --master-port to torchrun"
        ) from None
    # MPI_Finalize needs the store after the interpreter has freed its objects.
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(store))
