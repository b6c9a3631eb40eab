"""AMD GPUs of this host, from the topology of the kernel driver (KFD) in sysfs."""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from dsgd_bench.host.counters import read_text

TOPOLOGY_FOLDER = Path("/sys/class/kfd/kfd/topology/nodes")


class AmdGpu(NamedTuple):
    """The PCI address of a GPU, and the name by which ROCm's variables select it."""

    address: str
    uuid: str


def find_gpus(folder: Path = TOPOLOGY_FOLDER) -> list[AmdGpu]:
    """Return the GPUs that this process may open, in the order of ROCm's indices.

    The topology also lists the CPUs. A GPU outside the job's cgroup cannot be read.
    """
    gpus = []
    for node in sorted(folder.glob("[0-9]*"), key=lambda path: int(path.name)):
        fields = map(str.split, read_text(node / "properties").splitlines())
        properties = {name: int(value) for name, value in fields}
        if properties.get("simd_count"):
            domain, location = properties.get("domain", 0), properties["location_id"]
            bus, device, function = location >> 8, location >> 3 & 31, location & 7
            address = f"{domain:04x}:{bus:02x}:{device:02x}.{function}"
            gpus.append(AmdGpu(address, f"GPU-{properties.get('unique_id', 0):016x}"))
    return gpus


def describe_visible(variables: Mapping[str, str], gpus: list[AmdGpu]) -> str:
    """Describe the `gpus` that the environment selects; empty if it sets no variable.

    ``ROCR_VISIBLE_DEVICES`` applies first. HIP then selects among the remaining GPUs by
    ``HIP_VISIBLE_DEVICES``, or else by ``CUDA_VISIBLE_DEVICES``.
    """
    in_hip = variables.get("HIP_VISIBLE_DEVICES") or variables.get(
        "CUDA_VISIBLE_DEVICES"
    )
    selections = list(filter(None, (variables.get("ROCR_VISIBLE_DEVICES"), in_hip)))
    if not selections:
        return ""
    visible = gpus
    for selection in selections:
        visible = _select(visible, selection)
    return ", ".join(f"{gpus.index(gpu)} at {gpu.address}" for gpu in visible) or "none"


def _select(gpus: list[AmdGpu], selection: str) -> list[AmdGpu]:
    """Return the GPUs of a list of indices and UUIDs, up to its first invalid item."""
    by_name = {str(index): gpu for index, gpu in enumerate(gpus)}
    by_name |= {gpu.uuid.lower(): gpu for gpu in gpus}
    selected = []
    for name in map(str.strip, selection.lower().split(",")):
        if name not in by_name:
            break
        selected.append(by_name[name])
    return selected
