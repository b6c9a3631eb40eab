"""Selection of a rank's compute device and of the transport for its vectors."""

import gc
import sys
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, cast

import msgspec
from numpy.typing import DTypeLike

from dsgd_bench import arrays
from dsgd_bench.arrays import Device
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.host import garbage
from dsgd_bench.problems import shards
from dsgd_bench.spec.machine import GpuSpec
from dsgd_bench.spec.trial import ComputeSpec

if TYPE_CHECKING:
    from dsgd_bench.fabric.gpu.nccl_collectives import NcclCollectives
    from dsgd_bench.fabric.mpi.group import RankGroup
    from dsgd_bench.fabric.mpi.group_vectors import GroupVectors


def select_device(fabric: Fabric, compute: ComputeSpec, gpu: GpuSpec) -> Device:
    """Return this rank's device; the ranks of a host share its GPUs evenly.

    Raises
    ------
    ConfigError
        If there is no usable GPU, or a measured trial on the CPU requests NCCL.
    """
    if compute.device == "cpu":
        if gpu.collectives == "nccl" and fabric.kind != "virtual":
            raise ConfigError(
                "gpu.collectives is 'nccl', but compute.device is 'cpu' and NCCL needs "
                "GPUs: set compute.device = 'cuda', or gpu.collectives = 'auto'"
            )
        return arrays.HOST
    nodes = fabric.nodes()
    node_ranks = [rank for rank, node in enumerate(nodes) if node == nodes[fabric.rank]]
    selected = arrays.get_device(
        compute.device, node_ranks.index(fabric.rank), compute.precision
    )
    assignments = fabric.gather((nodes[fabric.rank], selected.identifier))
    selected.limit_memory(assignments.count(assignments[fabric.rank]), gpu.memory)
    return selected


def free_cached_memory(device: Device) -> None:
    """Return to a GPU the memory that CuPy and PyTorch keep from earlier work.

    Neither library can allocate from the other's cache.
    """
    if device.kind == "cpu":
        return
    gc.collect()
    device.free_unused_memory()
    empty_torch_cache()


def release_trial_memory(compute: ComputeSpec) -> None:
    """Return the memory of an ended trial, so that the next finds as much available."""
    shards.clear_caches()
    gc.collect()
    if compute.device != "cpu":
        from dsgd_bench.arrays import cuda

        cuda.empty_pools()
        empty_torch_cache()
    garbage.trim_heap()


def empty_torch_cache() -> None:
    """Return the unused blocks of PyTorch's cache to the GPU, if it is loaded."""
    if "torch" in sys.modules:
        from dsgd_bench.problems.pytorch.memory import empty_cache

        empty_cache()


def with_transport(
    fabric: Fabric,
    device: Device,
    transport: str,
    model_bytes: int,
    gpu: GpuSpec | None = None,
    *,
    has_collectives: bool = True,
    **options: Any,
) -> Fabric:
    """Return a fabric that can transfer vectors stored on `device`; collective.

    Parameters
    ----------
    fabric : Fabric
        The base fabric of all ranks; a simulated one is returned unchanged.
    transport : str
        The machine file's transport for host or GPU vectors, whichever applies.
    gpu : GpuSpec, optional
        The machine file's GPU settings, which select the library for collectives.
    has_collectives : bool
        Whether collectives on GPU vectors are expected. If not, NCCL is not set up.
    **options
        The keyword-only arguments of `create_gpu_fabric`.

    Raises
    ------
    ConfigError
        If the transport does not work here.
    """
    if fabric.kind == "virtual":
        return fabric
    mpi, requested = cast(Any, fabric), cast(Any, transport)
    if device.kind == "cpu":
        from dsgd_bench.fabric.mpi.shared_memory_fabric import create_host_fabric

        return create_host_fabric(mpi, requested, model_bytes)
    from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric

    gpu = gpu or GpuSpec()
    return create_gpu_fabric(
        mpi,
        cast(Any, device),
        requested,
        gpu.collectives if has_collectives else "none",
        gpu.nccl_timeout,
        model_bytes,
        **options,
    )


def group_vectors(
    group: "RankGroup",
    device: Device,
    length: int,
    dtype: DTypeLike,
    transport: str = "auto",
    gpu: GpuSpec | None = None,
) -> "GroupVectors":
    """Return the transport for vectors among the ranks of a worker; collective.

    `transport` is the machine file's setting for vectors in host memory, and `gpu` its
    GPU settings. GPU vectors use NCCL if it is chosen, or else IPC if it works, and are
    otherwise staged through host memory.
    """
    from dsgd_bench.fabric.mpi.group_vectors import create_group_vectors

    group.device, vectors = device, None
    if device.kind != "cpu":  # a worker has one timer, for both of its fabrics
        group.fabric.ledger.staging = group.ledger.time_staging()
        vectors = _direct_group_vectors(group, device, length, dtype, gpu or GpuSpec())
    if vectors is None:
        requested = cast(Any, transport)
        vectors = create_group_vectors(group.fabric, device, length, dtype, requested)
    if group.leaders:
        paths = set(group.leaders.gather(vectors.path))
        group.provenance["group_transport"] = ", ".join(sorted(paths))
    return vectors


def _direct_group_vectors(
    group: "RankGroup", device: Device, length: int, dtype: DTypeLike, gpu: GpuSpec
) -> "GroupVectors | None":
    """Return the fastest transport that avoids host memory, if any; collective."""
    from dsgd_bench.fabric.gpu.fabric import choose_transport
    from dsgd_bench.fabric.gpu.group_vectors import DirectGroupVectors
    from dsgd_bench.fabric.gpu.ipc_collectives import IpcCollectives

    fabric, length = group.fabric, length if group.index else 0
    if nccl := _group_nccl(group, device, gpu):
        return DirectGroupVectors(nccl, device, length, dtype)
    if gpu.transport == "staged":
        return None
    if choose_transport(fabric, cast(Any, device), "auto").windows == "ipc":
        ipc = IpcCollectives(fabric, fabric, device)
        return DirectGroupVectors(ipc, device, length, dtype)
    return None


def _group_nccl(
    group: "RankGroup", device: Device, gpu: GpuSpec
) -> "NcclCollectives | None":
    """Return NCCL's collectives within `group`, if chosen, and record the choice."""
    from dsgd_bench.fabric.gpu.nccl_setup import choose_collectives

    library, nccl = choose_collectives(
        group.fabric, cast(Any, device), gpu.collectives, gpu.nccl_timeout
    )
    if group.leaders:  # a fallback in any group matters more than the others' success
        choices = group.leaders.gather(library)
        library = min(choices, key=lambda choice: choice.library == "nccl")
        group.provenance["gpu_group_collectives"] = asdict(library)
    return nccl


def describe(fabric: Fabric, device: Device, model_bytes: int = 0) -> dict[str, Any]:
    """Return the provenance entries for the transport and the GPUs; collective.

    Copies between GPUs are timed for a model whose size outweighs their latency.
    """
    own = device.describe()
    if device.kind != "cpu":
        from dsgd_bench.host import affinity  # ranks on CPUs do not need it

        own["affinity"] = msgspec.to_builtins(affinity.describe_rank(device.identifier))
    gpus = fabric.gather(own)
    if fabric.kind == "virtual":
        return {}
    transport = asdict(cast(Any, fabric).transport)
    all_reduce: dict[str, Any] = cast(Any, fabric).all_reduce_provenance
    if device.kind == "cpu":
        described = {
            "transport": transport["vectors"],
            "transport_why": transport["why"],
        }
        return described | all_reduce
    has_peers = transport["windows"] == "ipc" and len({x["pci"] for x in gpus}) > 1
    if has_peers and model_bytes >= 2**20:
        from dsgd_bench.fabric.gpu.peer_rate import measure_copy_rates

        gpus = fabric.gather(own | measure_copy_rates(fabric, model_bytes))
    kinds = {
        f"{g['name']}, CuPy {g['cupy']}, {g['platform']} {g['runtime']}" for g in gpus
    }
    return {
        "gpu": sorted(kinds),
        "gpus": gpus,
        "gpu_transport": transport,
        "gpu_collectives": asdict(cast(Any, fabric).collectives),
        **all_reduce,
    }
