"""Selection of a rank's compute device and of the transport for its vectors."""

from dataclasses import asdict
from typing import Any, cast

from dsgd_bench import arrays
from dsgd_bench.arrays import Device
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.spec.machine import GpuSpec
from dsgd_bench.spec.trial import ComputeSpec


def device(fabric: Fabric, compute: ComputeSpec, gpu: GpuSpec) -> Device:
    """Return this rank's device; the ranks of a host share its GPUs evenly."""
    if compute.device == "cpu":
        return arrays.HOST
    nodes = fabric.nodes()
    mine = [rank for rank, node in enumerate(nodes) if node == nodes[fabric.rank]]
    place = arrays.get_device(
        compute.device, mine.index(fabric.rank), compute.precision
    )
    places = fabric.gather((nodes[fabric.rank], place.place))
    place.divide(places.count(places[fabric.rank]), gpu.memory)
    return place


def reaching(fabric: Fabric, place: Device, asked: str, model_bytes: int) -> Fabric:
    """Return a fabric that can transfer vectors stored on `place`; collective.

    Parameters
    ----------
    fabric : Fabric
        The base fabric of all ranks; a simulated one is returned unchanged.
    place : Device
        The result of `device`.
    asked : str
        The machine file's transport for host or GPU vectors, whichever applies.
    model_bytes : int
        Size of the model in bytes.

    Raises
    ------
    ConfigError
        If the transport does not work here.
    """
    if fabric.kind == "virtual":
        return fabric
    mpi, way = cast(Any, fabric), cast(Any, asked)
    if place.kind == "cpu":
        from dsgd_bench.fabric.mpi.shared_memory_fabric import create_host_fabric

        return create_host_fabric(mpi, way, model_bytes)
    from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric

    return create_gpu_fabric(mpi, cast(Any, place), way)


def describe(fabric: Fabric, place: Device) -> dict[str, Any]:
    """Return the provenance entries for the transport and the GPUs; collective."""
    gpus = fabric.gather(place.describe())
    if fabric.kind == "virtual":
        return {}
    transport = asdict(cast(Any, fabric).transport)
    if place.kind == "cpu":
        return {"transport": transport["vectors"], "transport_why": transport["why"]}
    kinds = {f"{g['name']}, CuPy {g['cupy']}, CUDA {g['runtime']}" for g in gpus}
    return {"gpu": sorted(kinds), "gpus": gpus, "gpu_transport": transport}
