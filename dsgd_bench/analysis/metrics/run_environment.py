"""Type-checked view of the provenance fields that reports use.

Provenance is free-form JSON that any version may have written, and it is displayed
unchanged. Fields used in calculations are validated here, so that one malformed trace
cannot abort the report for all the others.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from dsgd_bench.host.affinity import Affinity
from dsgd_bench.host.placement import RankPlacement
from dsgd_bench.host.provenance_lookup import find_value
from dsgd_bench.spec.memory import SnapshotBudget
from dsgd_bench.spec.samples import SampleFingerprint


class GpuSharing(msgspec.Struct, frozen=True):
    """The GPU of one rank: the ranks on it, CUDA MPS use, platform and affinity.

    The rates, in bit/s, are those of a copy from another GPU and from the host. They
    are 0 unless the ranks used CUDA IPC between several GPUs, for a model of 1 MiB
    or more.
    """

    ranks: int
    mps: bool
    platform: str = "CUDA"
    affinity: Affinity = msgspec.field(default_factory=Affinity)
    peer_rate: float = 0.0
    bus_rate: float = 0.0


class GpuCollectives(msgspec.Struct, frozen=True):
    """The library that ran the collectives on GPUs, the reason, and NCCL's network."""

    library: str = "mpi"
    why: str = ""
    network: str = ""

    @property
    def uses_sockets(self) -> bool:
        """Whether NCCL chose TCP sockets on any rank."""
        return "Socket" in self.network.split(", ")


class RawMpiTimings(msgspec.Struct, frozen=True):
    """Timing samples, in seconds, of the raw-MPI baseline measured before a run."""

    form: str
    seconds: list[float]


class RunEnvironment(msgspec.Struct, frozen=True):
    """The execution environment of a run, as recorded in its trace.

    Attributes
    ----------
    oversubscribed : bool
        Whether ranks share cores.
    cores, cores_allowed : int, float or None
        Number of cores available to all ranks of a node together, within their CPU
        quotas, and number of cores available to rank 0.
    cpu_quota : int, float or None
        The cgroup CPU quota of rank 0, in cores; None if there is no limit.
    placement : list of RankPlacement
        Placement of each rank; empty for simulations.
    gpus : list of GpuSharing
        GPU of each rank; empty if the models are in host memory.
    gpu_collectives : GpuCollectives
        Library of the collectives on GPUs; MPI in traces that record none.
    gpu_group_collectives : GpuCollectives or None
        Library within workers of several GPUs; None if each worker is one rank.
    bare_traffic : RawMpiTimings or None
        Times of the run's communication pattern with raw MPI calls on the same links.
    known_bugs : list of str
        Descriptions of known bugs of the MPI library that could affect the run.
    host_kernels : list of str
        Kernel path of each rank; empty in older traces, whose ranks all used NumPy.
    snapshot_budget : SnapshotBudget or None
        Number of snapshots that each rank could keep; None if it is not recorded.
    workload_caveats : list of str
        Warnings about the losses, the metric or the data of a PyTorch workload.
    samples_vary, widened_weights : bool, str
        See `problems.base.ProblemExtras`.
    sample_fingerprint : SampleFingerprint or None
        The samples of a user's problem; None in traces before format 17.
    unhashed_modules : list of str
        The user's modules that the run has loaded, but its trial id does not cover.
    """

    oversubscribed: bool = False
    cores: int | float | None = None
    cores_allowed: int | float | None = None
    cpu_quota: int | float | None = None
    placement: list[RankPlacement] = []
    gpus: list[GpuSharing] = []
    gpu_collectives: GpuCollectives = GpuCollectives()
    gpu_group_collectives: GpuCollectives | None = None
    bare_traffic: RawMpiTimings | None = None
    known_bugs: list[str] = []
    host_kernels: list[str] = []
    snapshot_budget: SnapshotBudget | None = None
    workload_caveats: list[str] = []
    sample_fingerprint: SampleFingerprint | None = None
    unhashed_modules: list[str] = []
    samples_vary: bool = False
    widened_weights: str = ""

    @property
    def gpu_libraries(self) -> list[GpuCollectives]:
        """The libraries that ran collectives on GPUs, between and within workers."""
        between = [self.gpu_collectives] if len(self.gpus) > 1 else []
        return between + list(filter(None, [self.gpu_group_collectives]))

    @classmethod
    def of(cls, provenance: Mapping[str, Any]) -> "RunEnvironment":
        """Extract the fields from a provenance record, at any nesting depth.

        Raises
        ------
        msgspec.ValidationError
            If a value has the wrong type.
        """
        values = {name: find_value(provenance, name) for name in cls.__struct_fields__}
        present = {name: value for name, value in values.items() if value is not None}
        return msgspec.convert(present, cls)
