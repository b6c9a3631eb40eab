"""Simulated CPU costs: contention between gradients and transfers, and copies.

The ranks of a node share the CPU time that its traffic takes. With r bit/s per rank, a
gradient takes 1 / (1 - r / ``cpu_rate``) times as long, up to a factor of 2.

Arithmetic is counted in passes over the model, or with ``compute.update = "added"`` in
the streams that a block declares. Each server is charged for the whole model, unless it
declares its share. PowerSGD's matrix products and Moniqua's modulo operations cost only
their passes over memory.

The standard benchmark assumes the update rate of an H200 (11 Tbit/s), or for the size
``small`` on a preset without GPUs that of one CPU core (100 Gbit/s). Both rates come
from ``dsgd-bench bench kernels``.
"""

from dsgd_bench.fabric.columns import CategoryTimers
from dsgd_bench.fabric.step_timers import (
    SIXTEEN_BIT_AVERAGE_STREAMS,
    STREAMS_PER_PASS,
    UpdateTimer,
)
from dsgd_bench.fabric.virtual.flow_network import FlowInterconnect
from dsgd_bench.fabric.virtual.ports import per_byte
from dsgd_bench.fabric.virtual.scheduler import Scheduler
from dsgd_bench.spec.network import CPU_UPDATE, NetworkSpec

MAX_LOST_FRACTION = 0.5
"""Maximum fraction of CPU time lost to transfers, as when two threads share a core."""

NEGLIGIBLE_FRACTION = 1e-3
"""Fraction of a gradient's time below which further lost time is ignored."""

COPY_PASSES = 0.5
"""Cost of a copy or scaling relative to an update, which multiplies and then adds."""

COPY_STREAMS = 2
"""Streams of a copy or scaling, which reads one vector and writes one."""


def sixteen_bit_average_seconds(
    spec: NetworkSpec, nbytes: float, *, is_staged: bool
) -> float:
    """Return the time to average two 16-bit models of `nbytes` each.

    One core of the host does this, unless the models stay in GPU memory.
    """
    core_rate = spec.staging.host_rate or min(spec.update.rate, CPU_UPDATE.rate)
    is_on_gpu = spec.staging.bandwidth and not is_staged
    rate = spec.update.rate if is_on_gpu else core_rate
    passes = SIXTEEN_BIT_AVERAGE_STREAMS / STREAMS_PER_PASS
    return passes * nbytes * per_byte(rate)


class CpuContention:
    """Context manager that prolongs a gradient by the CPU time lost to communication.

    Every byte through a node's NICs costs CPU time, split equally among its ranks. With
    steady traffic of r bit/s per rank, a gradient of t seconds takes
    t / (1 - r / `NetworkSpec.cpu_rate`).

    Parameters
    ----------
    timers : CategoryTimers
        The timers. Lost time counts as computation, as it would in a real measurement.
    """

    def __init__(
        self,
        world: Scheduler,
        network: FlowInterconnect,
        rank: int,
        timers: CategoryTimers,
    ) -> None:
        self._world, self._network, self._timers = world, network, timers
        self._node = network.nodes[rank]
        self._per_byte = per_byte(network.spec.cpu_rate) / network.spec.ranks_per_node
        self._since = self._bytes_seen = 0.0

    def _lost_seconds(self) -> float:
        """Return the CPU seconds lost since the previous call."""
        since, before = self._since, self._bytes_seen
        self._since = now = self._world.time
        self._bytes_seen = self._network.bytes_transferred(self._node, now)
        demanded = (self._bytes_seen - before) * self._per_byte
        return min(demanded, MAX_LOST_FRACTION * (now - since))

    def __enter__(self) -> None:
        self._lost_seconds()

    def __exit__(self, exc_type: object, exc: object, traceback: object) -> None:
        threshold = NEGLIGIBLE_FRACTION * (self._world.time - self._since)
        while exc_type is None and (lost := self._lost_seconds()) > threshold:
            self._world.sleep(lost)
            self._timers.compute += lost


class CopyTimer:
    """An `UpdateTimer` block that costs only `COPY_PASSES` passes over the model.

    Half of SWIFT's passes are copies, so at full cost it would be simulated too slow.
    The block handles `share` of the model.
    """

    def __init__(self, updating: UpdateTimer, share: float = 1.0) -> None:
        self._updating, self._share = updating, share

    def __enter__(self) -> None:
        self._updating.streams += COPY_STREAMS * self._share
        self._updating.__enter__()

    def __exit__(self, *_: object) -> None:
        self._updating.passes = COPY_PASSES * self._share
        try:
            self._updating.__exit__()
        finally:
            self._updating.passes = 1.0
