"""LogGP cost model of a simulated network: messages, RMA operations and collectives.

The model is LogGP (A. Alexandrov et al., "LogGP: incorporating long messages into the
LogP model", SPAA 1995) with a non-blocking switch and one port per direction on each
NIC. An inter-node message occupies its sender for `o`, passes through the outgoing port
at bandwidth 1 / G, travels for L and passes through the incoming port. Switching is
cut-through, so a message can occupy both ports at once. Messages that contend for a
port are serialized, which models congestion at servers and shared links. Control words
and timestamps bypass the queue. Intra-node messages have the cost of shared memory and
use no port.

An RMA operation is a request and a reply, for which the origin waits. Without hardware
support, the target's CPU must serve the request. It does so immediately if it is inside
an MPI call, otherwise at the next poll of its progress thread or, if there is no such
thread, at its next MPI call.

Arithmetic on the model also takes time, and is slower while the node communicates.

See `flow_network` for concurrent bandwidth sharing and for links between switches.

A message above ``eager`` bytes waits until its receive is posted, and control messages
bypass the queue. A compressed average is an all-to-all, which contends only at NICs,
followed by an all-gather.

A whole exchange of models is simulated as one event, which changes step times by at
most 1 % (``tests/algorithms/test_exchange_cost_model.py``).
"""

import copy
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar, Self

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import BLOCK_BYTES
from dsgd_bench.fabric.base import BITS_PER_BYTE, GROUP_BUCKETS, WORD_BYTES
from dsgd_bench.fabric.virtual import collective_cost
from dsgd_bench.fabric.virtual.collective_cost import Collective, CollectiveCost
from dsgd_bench.fabric.virtual.flows import Completion
from dsgd_bench.fabric.virtual.link_graph import LinkGraph
from dsgd_bench.fabric.virtual.ports import Port, SlowLinkCosts, per_byte
from dsgd_bench.fabric.virtual.staging_costs import StagingCosts
from dsgd_bench.fabric.virtual.varying_bandwidth import available_fractions
from dsgd_bench.spec.network import LinkSpec, NetworkSpec, Operation
from dsgd_bench.spec.trial import SlowLinksSpec

MAX_CONTROL_BYTES = 32
"""Size in bytes up to which a message (a word or timestamp) bypasses port queues."""

FETCHING_OPERATIONS = ("get", "fetch")
"""RMA operations whose payload travels from the target to the origin."""


def exposed_seconds(transfer: float, compute: float, stages: int) -> float:
    """Return the time that a transfer adds to a computation, pipelined in `stages`."""
    return max(transfer - compute, 0.0) + min(transfer, compute) / stages


@dataclass(frozen=True)
class AdversarialNetwork:
    """An adversarial latency-bandwidth network for tests, with torn transfers.

    Attributes
    ----------
    latency : float
        Latency of every operation between two ranks, in seconds.
    bandwidth : float
        Bytes per second.
    jitter : float
        Each delay is multiplied by a seeded random factor from 1 to 1 + `jitter`.
    pieces : int
        Number of pieces in which a put or get is delivered. Other ranks run between
        the pieces; the total cost is unchanged.
    bus_bandwidth : float
        Bytes per second between vectors and their windows; 0 means that no bus is used.
    """

    latency: float = 1e-6
    bandwidth: float = 1e10
    jitter: float = 0.0
    pieces: int = 1
    one_node: bool = False
    bus_bandwidth: float = 0.0

    staging: ClassVar[None] = None
    scale: ClassVar[float] = 1.0
    model_bytes: ClassVar[int] = 0
    needs_target_cpu: ClassVar[bool] = False
    waits_for_receive: ClassVar[bool] = False

    def among(self, ranks: Sequence[int]) -> Self:
        """Return this network, in which all ranks are alike."""
        del ranks
        return self

    def message(
        self, source: int, target: int, nbytes: float, now: float
    ) -> tuple[float, float]:
        """Send a message and return its departure and arrival times."""
        del source, target  # all pairs are equidistant
        arrival = now + self.latency + nbytes / self.bandwidth
        return arrival, arrival

    def is_eager(self, nbytes: float) -> bool:
        """Return False, since this network sends no message eagerly."""
        del nbytes
        return False

    def collective(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> tuple[float, float]:
        """Return a collective's serialization time and latency, in seconds."""
        del kind, rank, now
        return nbytes / self.bandwidth, self.latency

    def window_bus(self, rank: int) -> tuple[Port, Port] | None:
        """Return the ports to and from the windows of `rank`, if they are staged."""
        del rank
        if not self.bus_bandwidth:
            return None
        return Port(1 / self.bus_bandwidth), Port(1 / self.bus_bandwidth)


class Interconnect:
    """The cost model of a cluster network, in seconds of virtual time.

    Methods take sizes in bytes on the wire. For vectors, this is the size in memory
    times `scale`; control words are not scaled.

    Parameters
    ----------
    model_bytes : int
        Size of the model in memory. On the wire it is a proxy for a model of
        `spec.wire_bytes`.
    slow : SlowLinksSpec, optional
        Links that are slower than the others.
    seed : int
        Seed of the background traffic.
    ranks_per_worker : int
        Number of consecutive ranks that each of the `size` simulated ranks stands for.
        As on MPI, only the first rank of such a group uses the network, with one NIC.
        The hierarchical all-reduce uses the NICs of all ranks.

    Attributes
    ----------
    scale : float
        Bytes on the wire per byte of a vector.
    nodes, ports : list of int
        The node and the NIC of each rank.
    link_graph : LinkGraph or None
        The topology, if it is given as an explicit list of links.
    needs_target_cpu : bool
        Whether RMA progress needs the target's CPU, for lack of hardware support.
    models_update_cost : bool
        Whether arithmetic on the model takes virtual time.
    """

    jitter = 0.0
    pieces = 1
    # large messages start at the send, not at the matching receive
    waits_for_receive = False
    one_node = False  # direct loads and stores would bypass the cost model

    def __init__(
        self,
        spec: NetworkSpec,
        size: int,
        *,
        model_bytes: int = 0,
        slow: SlowLinksSpec | None = None,
        seed: int = 0,
        ranks_per_worker: int = 1,
    ) -> None:
        self.spec, self.size, self.ranks_per_worker = spec, size, ranks_per_worker
        self.needs_target_cpu = spec.progress != "hardware"
        self.model_bytes = model_bytes
        self.scale = spec.wire_bytes / model_bytes if spec.wire_bytes else 1.0
        per_node, rails = spec.ranks_per_node, spec.rails
        ranks = range(size * ranks_per_worker)
        self._rank_nodes = [rank // per_node for rank in ranks]
        self._rank_ports = [r // per_node * rails + r % per_node % rails for r in ranks]
        self.nodes = self._rank_nodes[::ranks_per_worker]
        self.ports = self._rank_ports[::ranks_per_worker]
        links = SlowLinkCosts(slow, self.ports)
        self._slow = links if slow is not None else None
        self._port_latency = np.array([*map(links.port_latency, self._rank_ports)])
        has_cables = spec.topology.kind == "cables"
        self.link_graph = LinkGraph(spec, len(ranks)) if has_cables else None
        nic_per_byte = (
            [per_byte(spec.inter_node.bandwidth)] * (self.nodes[-1] + 1) * rails
        )
        if self.link_graph is not None:
            nic_per_byte = [
                max(nic_per_byte[0], per_byte(rate))
                for _, rate in self.link_graph.ports
            ]
        slowest = [
            max(seconds, links.per_byte(port))
            for port, seconds in enumerate(nic_per_byte)
        ]
        fractions = available_fractions(spec, seed, slowest)
        self._out = [*map(Port, slowest, fractions)]
        self._in = [*map(Port, slowest, fractions)]
        self._near, self._far = (
            LinkClassCosts(spec.intra_node),
            LinkClassCosts(spec.inter_node),
        )
        idle, busy = spec.update.rate, spec.update.busy_rate or spec.update.rate
        size_on_wire = model_bytes * self.scale
        self._update = size_on_wire * per_byte(idle), size_on_wire * per_byte(busy)
        self.models_update_cost = idle > 0.0 or bool(spec.update.codecs)
        self._collectives: dict[tuple[Collective, float], CollectiveCost] = {}
        self._rank_costs: dict[tuple[Collective, float, int], tuple[float, float]] = {}
        self._setup_ends_at: float | None = None

    def among(self, ranks: Sequence[int]) -> Self:
        """Return the network of some ungrouped `ranks`, which keep their links."""
        part = copy.copy(self)
        part.size, part._collectives, part._rank_costs = len(ranks), {}, {}
        part.nodes = [self.nodes[rank] for rank in ranks]
        part.ports = part._rank_ports = [self.ports[rank] for rank in ranks]
        # the collectives number their nodes without gaps
        part._rank_nodes = np.unique(part.nodes, return_inverse=True)[1].tolist()
        part._port_latency = self._port_latency[list(ranks)]
        part._slow = self._slow and self._slow.among(ranks)
        vars(part).pop("staging", None)
        return part

    @cached_property
    def staging(self) -> StagingCosts | None:
        """The cost of staging through host memory, if the vectors take that path."""
        spec, nodes = self.spec.staging, self.nodes
        return StagingCosts(spec, nodes) if spec.applies_to(len(set(nodes))) else None

    def window_bus(self, rank: int) -> tuple[Port, Port] | None:
        """Return the ports to and from the windows of `rank`, if they are staged."""
        if self.staging is None:
            return None
        return self.staging.down[rank], self.staging.up[rank]

    def message(
        self, source: int, target: int, nbytes: float, now: float
    ) -> tuple[Completion, Completion]:
        """Send a message and return its departure and arrival times."""
        if self.nodes[source] == self.nodes[target]:
            near = self._near
            arrival = now + near.overhead + nbytes * near.per_byte
            return arrival, arrival + (near.latency if source != target else 0.0)
        return self._queue_at_ports(
            source, target, nbytes, now, now + self._far.overhead
        )

    def is_eager(self, nbytes: float) -> bool:
        """Return whether a message of `nbytes` is sent eagerly."""
        return nbytes <= self.spec.eager

    def _queue_at_ports(
        self, source: int, target: int, nbytes: float, now: float, ready: float
    ) -> tuple[float, float]:
        """Queue a message at its ports from `ready`; return departure and arrival."""
        slow, latency = self._slow, self._far.latency
        if slow is not None:
            latency += slow.latency(source, target)
        if nbytes <= MAX_CONTROL_BYTES:
            return ready, ready + latency
        source_port, target_port = self.ports[source], self.ports[target]
        started, departure = self._out[source_port].reserve(now, ready, nbytes)
        pair_link = slow.pair_link(source, target) if slow is not None else None
        if pair_link is not None:
            departure = max(departure, pair_link.reserve(now, started, nbytes)[1])
        _, arrived = self._in[target_port].reserve(now, started + latency, nbytes)
        return departure, max(arrived, departure + latency)

    def _extra_latency(self, source: int, target: int) -> float:
        """Return the extra latency that slow links add between two ranks."""
        return self._slow.latency(source, target) if self._slow is not None else 0.0

    def word(self, origin: int, target: int, now: float) -> float:
        """Return the completion time of an RMA operation on a single word."""
        if origin == target:
            return now
        if self.nodes[origin] == self.nodes[target]:
            return now + self._near.word
        done = now + self._far.word
        if self._slow is not None:
            done += 2 * self._slow.latency(origin, target)
        return done

    def operation(
        self, kind: Operation, origin: int, target: int, nbytes: float, now: float
    ) -> Completion:
        """Start an RMA operation and return its completion time.

        The target is assumed to respond immediately. Local operations take no time.
        """
        if origin == target:
            return now
        if self.nodes[origin] == self.nodes[target]:
            return now + self._near.operation(kind, nbytes)
        far = self._far
        done = now + far.operation(kind, nbytes)
        if nbytes <= MAX_CONTROL_BYTES:
            return done + 2 * self._extra_latency(origin, target)
        request_at = now + far.overhead
        if kind in FETCHING_OPERATIONS:
            request_at += far.latency + self._extra_latency(origin, target)
            return max(
                done, self._queue_at_ports(target, origin, nbytes, now, request_at)[1]
            )
        arrival = self._queue_at_ports(origin, target, nbytes, now, request_at)[1]
        return max(done, arrival + far.latency + self._extra_latency(origin, target))

    def exchange(
        self, origin: int, target: int, nbytes: float, now: float
    ) -> Completion:
        """Start a pipelined pairwise average and return its completion time.

        The model is fetched in blocks, and each averaged block is written back. The two
        directions use different ports, so a large model takes little longer than a
        one-way transfer, while a small one costs a get followed by a put.
        """
        origin_port, target_port = self.ports[origin], self.ports[target]
        if self.nodes[origin] == self.nodes[target]:
            fetched = now + self._near.operation("get", nbytes)
            return fetched + self._near.operation("put", nbytes)
        one_way = self._far.latency + self._extra_latency(origin, target)
        request_at = now + self._far.overhead + one_way
        fetched = self._queue_at_ports(target, origin, nbytes, now, request_at)[1]
        per_byte = max(self._in[origin_port].per_byte, self._in[target_port].per_byte)
        block_seconds = min(nbytes, BLOCK_BYTES) * per_byte
        ready = max(
            request_at, fetched - block_seconds * max(nbytes / BLOCK_BYTES - 1, 0.0)
        )
        written = self._queue_at_ports(origin, target, nbytes, now, ready)[1]
        earliest = now + self._far.operation("get", nbytes)  # measured one-way cost
        return max(written, fetched + block_seconds + one_way, earliest) + one_way

    def group_seconds(self, nbytes: float, compute_seconds: float = 0.0) -> float:
        """Return the time that a broadcast or a reduction within a group adds.

        Both are pipelined over a binary tree on the intra-node link. They may overlap
        with a forward or backward pass of `compute_seconds`.
        """
        near, depth = self._near, (self.ranks_per_worker - 1).bit_length()
        seconds = depth * (near.overhead + near.latency) + nbytes * near.per_byte
        if not self.spec.overlap_in_groups:
            return seconds
        return exposed_seconds(seconds, compute_seconds, GROUP_BUCKETS)

    def update(self, rank: int, now: float) -> float:
        """Return the duration of a pass over the model that `rank` starts `now`."""
        return self._update[self._is_communicating(self.nodes[rank], now)]

    def codec_seconds(self, codec: str, encoded: int, decoded: int) -> float:
        """Return a codec's time to encode and decode the given numbers of bytes."""
        rates = self.spec.update.codecs.get(codec)
        if rates is None:
            return 0.0
        seconds = encoded * per_byte(rates.encode) + decoded * per_byte(rates.decode)
        return seconds * self.scale

    def _is_communicating(self, node: int, now: float) -> bool:
        """Return whether any NIC of `node` is busy."""
        rails = self.spec.rails
        return any(
            self._out[port].is_busy(now) or self._in[port].is_busy(now)
            for port in range(node * rails, node * rails + rails)
        )

    def time_to_next_poll(self, target: int, now: float) -> float:
        """Return the seconds until the next poll of the target's progress thread."""
        period = self.spec.poll
        if self.spec.progress != "thread" or not period:
            return 0.0
        phase = period * target / self.size  # ranks poll out of phase with each other
        return period - (now - phase) % period

    def needs_target_progress(self, origin: int, target: int) -> bool:
        """Return whether an RMA operation needs the target's CPU."""
        return self.needs_target_cpu and self.nodes[origin] != self.nodes[target]

    def collective(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> tuple[float, float]:
        """Return the cost for `rank` of a collective that all ranks enter `now`.

        Returns
        -------
        tuple of float
            The serialization time and the additional latency, in seconds.
        """
        if self.size == 1:
            return 0.0, 0.0
        if cost := self._rank_costs.get((kind, nbytes, rank)):
            return cost
        latency = float(self._fastest_algorithm(kind, 0.0, now).seconds[rank])
        if kind == "all-reduce":  # its latency is measured end to end
            latency = max(latency, self.spec.allreduce.seconds)
            latency += self._remaining_setup_seconds(now)
        payload_seconds = self._payload_seconds(kind, nbytes, rank, now)
        cost = max(payload_seconds, self._library_limit_seconds(kind, nbytes)), latency
        has_fixed_bandwidth = (kind, nbytes) in self._collectives
        if has_fixed_bandwidth and not self.spec.allreduce.setup_seconds:
            self._rank_costs[kind, nbytes, rank] = cost
        return cost

    def _remaining_setup_seconds(self, now: float) -> float:
        """Return the rest of the one-time setup, which the first all-reduce starts."""
        seconds = self.spec.allreduce.setup_seconds
        if self._setup_ends_at is None:
            self._setup_ends_at = now + seconds
        return min(seconds, max(0.0, self._setup_ends_at - now))

    def _payload_seconds(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> float:
        """Return the time that the payload adds to a collective, from links alone."""
        latency = self._fastest_algorithm(kind, 0.0, now).seconds[rank]
        return float(self._fastest_algorithm(kind, nbytes, now).seconds[rank] - latency)

    def _library_limit_seconds(self, kind: Collective, nbytes: float) -> float:
        """Return the lower bound on the payload's time set by `allreduce.bandwidth`."""
        spec = self.spec.allreduce
        if kind != "all-reduce" or not spec.bandwidth:
            return 0.0
        bits = BITS_PER_BYTE * collective_cost.effective_bytes(spec, nbytes)
        return bits / spec.bandwidth

    def _fastest_algorithm(
        self, kind: Collective, nbytes: float, now: float
    ) -> CollectiveCost:
        """Return the fastest algorithm and its cost; cached if bandwidth is fixed."""
        if self.spec.background.probability or self.spec.rates:
            return self._compare_algorithms(kind, nbytes, now)
        if (kind, nbytes) not in self._collectives:
            self._collectives[kind, nbytes] = self._compare_algorithms(
                kind, nbytes, now
            )
        return self._collectives[kind, nbytes]

    def _compare_algorithms(
        self, kind: Collective, nbytes: float, now: float
    ) -> CollectiveCost:
        names = self._algorithm_names(kind)
        stride = self._participant_stride(names[0])
        links = self._link_parameters(stride, now)
        leaders = slice(None, None, self.ranks_per_worker // stride)
        candidates = [
            CollectiveCost(name, self._seconds(name, nbytes, links)[leaders])
            for name in names
        ]
        return min(candidates, key=lambda candidate: candidate.seconds.max())

    def _algorithm_names(self, kind: Collective) -> tuple[str, ...]:
        """Return the algorithms among which a collective may choose."""
        if kind == "all-reduce" and self.spec.allreduce.algorithm != "auto":
            return (self.spec.allreduce.algorithm,)
        nodes = np.array(self._rank_nodes[:: self.ranks_per_worker])
        return collective_cost.list_algorithms(kind, nodes)

    def _participant_stride(self, algorithm: str) -> int:
        """Return the distance between the ranks that take part in a collective."""
        return 1 if algorithm == "hierarchical" else self.ranks_per_worker

    def _link_parameters(
        self, stride: int, now: float
    ) -> collective_cost.LinkParameters:
        """Return the current link parameters of every `stride`-th rank."""
        ports, spacing = self._rank_ports[::stride], self.ranks_per_worker // stride
        pairs = self._slow_pairs().items()
        return collective_cost.LinkParameters(
            nodes=np.array(self._rank_nodes[::stride]),
            ports=np.array(ports),
            near=(self._near.overhead + self._near.latency, self._near.per_byte),
            seconds=self._far.overhead
            + self._far.latency
            + self._port_latency[::stride],
            per_byte=np.array([self._out[port].per_byte_at(now) for port in ports]),
            slow_pairs={(a * spacing, b * spacing): cost for (a, b), cost in pairs},
            link_graph=self.link_graph,
            allreduce=self.spec.allreduce,
        )

    def _seconds(
        self, algorithm: str, nbytes: float, links: collective_cost.LinkParameters
    ) -> NDArray[np.float64]:
        """Return each rank's time for a collective without competing traffic."""
        return collective_cost.collective_seconds(algorithm, nbytes, links)

    def _slow_pairs(self) -> dict[tuple[int, int], tuple[float, float]]:
        """Return the extra latency and seconds per byte of slow inter-node pairs."""
        pairs = self._slow.slow_pairs if self._slow is not None else {}
        nodes = self.nodes
        return {(a, b): cost for (a, b), cost in pairs.items() if nodes[a] != nodes[b]}


class LinkClassCosts:
    """Precomputed costs of one link class, either intra-node or inter-node."""

    def __init__(self, link: LinkSpec) -> None:
        self.latency, self.overhead = link.latency, link.overhead
        self.per_byte = per_byte(link.bandwidth)
        self._measured = {
            kind: (cost.seconds, per_byte(cost.bandwidth))
            for kind, cost in link.operations.items()
        }
        self._round_trip = 2 * (link.latency + link.overhead)
        self.word = self.operation("word", WORD_BYTES)

    def operation(self, kind: Operation, size: float) -> float:
        """Return the duration of an RMA operation without contention."""
        seconds, per_byte = self._measured.get(kind, (self._round_trip, self.per_byte))
        return seconds + size * per_byte
