"""Cost model of staging GPU vectors through host memory.

Each rank has one port per direction of its bus, and one for the passes of its CPU over
host memory. Staging is pipelined with the network, so a transfer ends when the slowest
of its stages has ended.

The CPU accumulates, copies within a node and averages models. Vectors are not split
into chunks as in a real run.
Staging adds no cost to NCCL's collectives, to kernels that access host memory, or to
16-bit conversions. CUDA IPC and GPU-aware MPI cost only the time on their links.

Every simulation of a cluster with GPUs, and `recommend`, assume a nominal PCIe 4.0
x16 bus (252 Gbit/s) for each GPU, and 40 Gbit/s for a core, from the 100 MiB host
exchange in ``results/gpu/h200-rates.csv``. That is a best case: real GPUs and NICs may
share a PCIe switch, whose uplink a staged byte crosses twice. To model that, lower
``network.staging.bandwidth``. AD-PSGD averages staged 16-bit models on one core,
at the cost of 4/3 of a pass over the float32 model.
"""

from dsgd_bench.fabric.staging_timer import StagingTimer
from dsgd_bench.fabric.virtual.flows import Completion, PendingCompletion
from dsgd_bench.fabric.virtual.ports import Port, per_byte
from dsgd_bench.spec.network import AVERAGING_CORES, StagingSpec


def not_before(completion: Completion, time: float) -> Completion:
    """Return `completion`, delayed to `time` if it is earlier."""
    if isinstance(completion, PendingCompletion):
        completion.earliest = max(completion.earliest, time)
        return completion
    return max(completion, time)


class TimedPort(Port):
    """A `Port` that adds its reservations to its rank's `timer`, if it has one."""

    timer: StagingTimer | None = None

    def reserve(self, now: float, ready: float, size: float) -> tuple[float, float]:
        start, end = super().reserve(now, ready, size)
        if self.timer:
            self.timer.add(start, end)
        return start, end


class StagingCosts:
    """The buses and CPUs of ranks on the given `nodes`; sizes are bytes on the wire.

    Attributes
    ----------
    down, up : list of Port
        Each rank's bus, to the host and to the GPU.
    """

    def __init__(self, spec: StagingSpec, nodes: list[int]) -> None:
        self._nodes = nodes
        self.down, self.up, self._cpu = (
            [TimedPort(per_byte(rate)) for _ in nodes]
            for rate in (spec.bandwidth, spec.bandwidth, spec.host_rate)
        )

    def attach_timer(self, rank: int, timer: StagingTimer) -> None:
        """Add the time for which the bus or the CPU of `rank` is busy to `timer`."""
        for ports in (self.down, self.up, self._cpu):
            ports[rank].timer = timer

    def message(
        self, source: int, target: int, nbytes: float, now: float
    ) -> tuple[float, float]:
        """Stage a message; return its earliest departure and arrival times."""
        started, departure = self.down[source].reserve(now, now, nbytes)
        if self._nodes[source] == self._nodes[target]:
            started, copied = self._cpu[target].reserve(now, started, nbytes)
            departure = max(departure, copied)
        _, uploaded = self.up[target].reserve(now, started, nbytes)
        return departure, max(departure, uploaded)

    def operation(
        self, kind: str, origin: int, target: int, nbytes: float, now: float
    ) -> float:
        """Stage an RMA operation or an exchange; return its earliest completion time.

        A get or put has its buffer on the GPU. The exchanges that use other operations
        copy over the bus themselves.
        """
        is_near = self._nodes[origin] == self._nodes[target]
        if kind in ("get", "put"):
            ports = [(self.up if kind == "get" else self.down)[origin]]
            ports += [self._cpu[origin]] * is_near
        elif kind == "exchange" and not is_near:
            ports, nbytes = [self._cpu[origin]], nbytes / AVERAGING_CORES
        else:
            ports = [self._cpu[origin if is_near else target]]
        return max(port.reserve(now, now, nbytes)[1] for port in ports)
