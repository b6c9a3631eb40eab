"""The simulated cluster: a profile, changed by the machine file and by options."""

from dataclasses import dataclass
from functools import cached_property
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import structs

from dsgd_bench.batch.slurm import gpus
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.spec.machine import MachineFile
from dsgd_bench.spec.network import (
    DEFAULT_GPU_PRESET,
    DEFAULT_PRESET,
    PRESET_SOURCES,
    PRESETS,
    LinkSpec,
    NetworkSpec,
    OperationSpec,
    with_nvlink,
)
from dsgd_bench.spec.schema import did_you_mean

if TYPE_CHECKING:
    from dsgd_bench.spec.machine_profile import MachineProfile


@dataclass(frozen=True)
class Cluster:
    """The cluster that the simulator models; None keeps the profile's value.

    Its methods raise a `ConfigError` if the profile is neither a preset nor a valid
    file.

    Attributes
    ----------
    profile : str or None
        Name of a preset, or path of a machine profile; None for the default.
    bandwidth : float or None
        Bandwidth of all NICs of a node together, in bit/s.
    requests_gpus : bool
        Whether the machine file requests GPUs. Its nodes then have NVLink, unless the
        profile describes their inside.
    gpu_transport : str
        The machine file's ``gpu.transport``.
    """

    profile: str | None = None
    ranks_per_node: int | None = None
    bandwidth: float | None = None
    requests_gpus: bool = False
    gpu_transport: str = "auto"

    @property
    def name(self) -> str:
        """The name of the preset, or the path of the machine profile."""
        default = DEFAULT_GPU_PRESET if self.requests_gpus else DEFAULT_PRESET
        return self.profile or default

    @property
    def has_gpus(self) -> bool:
        """Whether the machine file requests GPUs, or the preset describes GPU nodes."""
        return self.requests_gpus or self.name in PRESET_SOURCES

    @cached_property
    def measured(self) -> "MachineProfile | None":
        """The machine profile; None for a preset."""
        if self.name in PRESETS:
            return None
        if not user_text.exists(Path(self.name)):
            raise ConfigError(
                f"the profile {self.name[:80]}{did_you_mean(self.name, PRESETS)} is "
                "neither a file nor a network preset: give the path of a machine "
                f"profile, or one of {', '.join(PRESETS)}"
            )
        from dsgd_bench.spec import machine_profile

        return machine_profile.read_profile(Path(self.name))

    @property
    def node_sizes(self) -> tuple[int, ...]:
        """The ranks per node; empty if only a preset's links are known."""
        size = self.build_network(1).ranks_per_node
        is_known = self.ranks_per_node or self.measured or size > 1
        return (size,) if is_known else ()

    def build_network(self, ranks: int) -> NetworkSpec:
        """Return the nodes and links of a job on `ranks`, without a GPU's costs."""
        if self.measured:
            return self.change_nodes(self.measured.network(ranks))
        return self.change_nodes(PRESETS[self.name])

    def change_nodes(self, network: NetworkSpec) -> NetworkSpec:
        """Return a network with these ranks and bandwidth, and at most a NIC each."""
        if self.requests_gpus:
            network = with_nvlink(network)
        if size := self.ranks_per_node:
            rails = min(network.rails, size)
            network = structs.replace(network, ranks_per_node=size, rails=rails)
        if self.bandwidth:
            per_nic = self.bandwidth / network.rails
            link = structs.replace(network.inter_node, bandwidth=per_nic)
            network = with_inter_node_link(network, link)
        return network


DEFAULT_CLUSTER = Cluster()


def describe_cluster(
    file: MachineFile,
    profile: str | PathLike[str] | None = None,
    gpus_per_node: int | None = None,
    bandwidth: float | None = None,
) -> Cluster:
    """Return the cluster of a machine file, whose values the options replace."""
    return Cluster(
        str(profile or file.profile) or None,
        gpus_per_node or max(file.node_sizes, default=None),
        bandwidth or file.links.bandwidth or None,
        requests_gpus=bool(file.slurm and gpus.count_per_node(file.slurm)),
        gpu_transport=file.gpu.transport,
    )


def with_inter_node_link(network: NetworkSpec, link: LinkSpec) -> NetworkSpec:
    """Return a network with a different inter-node latency and bandwidth.

    Measured costs are adjusted to match: bandwidths scale with the link bandwidth, and
    each RMA operation changes by twice the change in latency (a round trip). The
    minimum all-reduce time is only ever reduced, because the simulated rounds already
    account for a higher latency.
    """
    old, measured = network.inter_node, network.allreduce
    bandwidth_ratio = link.bandwidth / old.bandwidth if old.bandwidth else 1.0
    added_latency = link.latency - old.latency
    operations = {
        kind: OperationSpec(
            max(0.0, cost.seconds + 2 * added_latency), cost.bandwidth * bandwidth_ratio
        )
        for kind, cost in old.operations.items()
    }
    latency_ratio = (
        1 + added_latency / (old.latency + old.overhead) if added_latency < 0 else 1.0
    )
    return structs.replace(
        network,
        inter_node=structs.replace(link, operations=operations),
        allreduce=structs.replace(
            measured,
            seconds=measured.seconds * latency_ratio,
            bandwidth=measured.bandwidth * bandwidth_ratio,
        ),
    )
