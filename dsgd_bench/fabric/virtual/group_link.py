"""The simulated intra-node link between the ranks of one worker.

Among k ranks, a broadcast or a reduction takes its serialization time plus
ceil(log2 k) latencies. The broadcast is simulated even where shared memory avoids it.

A group is one simulated process, whose gradient takes as long as that of its slowest
rank. A broadcast precedes each gradient, and the reduction overlaps with the backward
pass in the same buckets as on MPI. Only the leader's NIC carries messages. To model a
group that spreads them over all NICs of its node, set ``network.rails = 1`` and give
that NIC the node's whole bandwidth.
"""

from collections import deque

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.virtual.fabric import VirtualFabric
from dsgd_bench.fabric.virtual.network import Interconnect


class SimulatedGroupLink:
    """The time and the bytes of a group's transfers, which run one after another."""

    def __init__(self, fabric: VirtualFabric, backward_fraction: float) -> None:
        self._world, self.ledger = fabric.world, fabric.ledger
        self._backward_fraction = backward_fraction
        self._ends: deque[float] = deque()
        self._pipelined_since: float | None = None

    def _transfer(self, nbytes: int, compute_seconds: float = 0.0) -> float:
        """Count a transfer, and return its `Interconnect.group_seconds`."""
        network = self._world.network
        if not isinstance(network, Interconnect):
            return 0.0
        self.ledger.traffic.group_bytes += (network.ranks_per_worker - 1) * nbytes
        return network.group_seconds(nbytes * network.scale, compute_seconds)

    def broadcast(self, x: Array, forward_seconds: float) -> None:
        """Spend the time of the broadcast that begins a gradient."""
        self._ends.clear()
        self._pipelined_since = None
        with self.ledger.in_group():
            self._world.sleep(self._transfer(x.nbytes, forward_seconds))

    def pipeline_from_now(self) -> None:
        """Pipeline this gradient's `average` with the computation that begins now."""
        self._pipelined_since = self.ledger.now()

    def start_average(self, g: Array, part: slice) -> None:
        """Start the reduction of ``g[part]``, after those that are pending."""
        start = max(self.ledger.now(), self._ends[-1] if self._ends else 0.0)
        self._ends.append(start + self._transfer(g[part].nbytes))

    def wait_for_average(self, timeout: float | None = None) -> bool:
        """Wait for the oldest reduction if it ends within `timeout`; return if so."""
        remaining = self._ends[0] - self.ledger.now()
        if timeout is not None and remaining > timeout:
            return False
        self._ends.popleft()
        if remaining > 0.0:
            self._world.sleep(remaining)
        return True

    def average(self, g: Array, part: slice) -> None:
        """Spend the time of the reduction of ``g[part]``."""
        since, backward = self._pipelined_since, 0.0
        if since is not None:
            backward = self._backward_fraction * (self.ledger.now() - since)
        self._world.sleep(self._transfer(g[part].nbytes, backward))
