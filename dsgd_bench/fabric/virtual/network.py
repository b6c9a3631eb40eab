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

See `shared_links` for concurrent bandwidth sharing and for links between switches.
"""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import BLOCK_BYTES
from dsgd_bench.fabric.slow_ports import WORD
from dsgd_bench.fabric.virtual import collective_cost
from dsgd_bench.fabric.virtual.cables import Cabling
from dsgd_bench.fabric.virtual.changes import changes
from dsgd_bench.fabric.virtual.collective_cost import Collective, Priced
from dsgd_bench.fabric.virtual.flows import When
from dsgd_bench.fabric.virtual.ports import BITS, Port, SlowLinks, per_byte
from dsgd_bench.spec.network import LinkSpec, NetworkSpec, Operation
from dsgd_bench.spec.trial import SlowLinksSpec

CONTROL = 32
"""Size in bytes up to which a message (a word or timestamp) bypasses port queues."""

FETCHING = ("get", "fetch")
"""RMA operations whose payload travels from the target to the origin."""


@dataclass(frozen=True)
class Network:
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
    """

    latency: float = 1e-6
    bandwidth: float = 1e10
    jitter: float = 0.0
    pieces: int = 1
    one_node: bool = False

    scale: ClassVar[float] = 1.0
    targets_answer: ClassVar[bool] = False
    on_request: ClassVar[bool] = False

    def message(
        self, source: int, target: int, nbytes: float, now: float
    ) -> tuple[float, float]:
        """Send a message and return its departure and arrival times."""
        del source, target  # all pairs are equidistant
        there = now + self.latency + nbytes / self.bandwidth
        return there, there

    def keeps(self, nbytes: float) -> bool:
        """Return False, since this network sends no message eagerly."""
        del nbytes
        return False

    def collective(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> tuple[float, float]:
        """Return a collective's serialization time and latency, in seconds."""
        del kind, rank, now
        return nbytes / self.bandwidth, self.latency


class Interconnect:
    """The cost model of a cluster network, in seconds of virtual time.

    Methods take sizes in bytes on the wire. For vectors, this is the size in memory
    times `scale`; control words are not scaled.

    Parameters
    ----------
    spec : NetworkSpec
        The network parameters.
    size : int
        Number of ranks.
    model_bytes : int
        Size of the model in memory. On the wire it is a proxy for a model of
        `spec.wire_bytes`.
    slow : SlowLinksSpec, optional
        Links that are slower than the others.
    seed : int
        Seed of the background traffic.

    Attributes
    ----------
    scale : float
        Bytes on the wire per byte of a vector.
    nodes, ports : list of int
        The node and the NIC of each rank.
    cabling : Cabling or None
        The topology, if it is given as an explicit list of links.
    targets_answer : bool
        Whether RMA progress needs the target's CPU, for lack of hardware support.
    prices_updates : bool
        Whether arithmetic on the model takes virtual time.
    """

    jitter = 0.0
    pieces = 1
    on_request = False  # large messages start at the send, not at the matching receive
    one_node = False  # direct loads and stores would bypass the cost model

    def __init__(
        self,
        spec: NetworkSpec,
        size: int,
        *,
        model_bytes: int = 0,
        slow: SlowLinksSpec | None = None,
        seed: int = 0,
    ) -> None:
        self.spec, self.size = spec, size
        self.targets_answer = spec.progress != "hardware"
        self.scale = spec.wire_bytes / model_bytes if spec.wire_bytes else 1.0
        per_node, rails = spec.ranks_per_node, spec.rails
        self.nodes = [rank // per_node for rank in range(size)]
        self.ports = [r // per_node * rails + r % per_node % rails for r in range(size)]
        links = SlowLinks(slow, self.ports)
        self._slow = links if slow is not None else None
        self._port_latency = np.array([links.port_latency(port) for port in self.ports])
        self.cabling = Cabling(spec, size) if spec.topology.kind == "cables" else None
        own = [per_byte(spec.far.rate)] * (self.nodes[-1] + 1) * rails
        if self.cabling is not None:
            own = [max(own[0], per_byte(rate)) for _, rate in self.cabling.ports]
        slowest = [max(each, links.per_byte(port)) for port, each in enumerate(own)]
        left = changes(spec, seed, slowest)
        self._out = [*map(Port, slowest, left)]
        self._in = [*map(Port, slowest, left)]
        self._near, self._far = Costs(spec.near), Costs(spec.far)
        quiet, busy = spec.update.rate, spec.update.busy_rate or spec.update.rate
        size_on_wire = model_bytes * self.scale
        self._update = size_on_wire * per_byte(quiet), size_on_wire * per_byte(busy)
        self.prices_updates = quiet > 0.0 or bool(spec.update.codecs)
        self._collectives: dict[tuple[Collective, float], Priced] = {}

    def message(
        self, source: int, target: int, nbytes: float, now: float
    ) -> tuple[When, When]:
        """Send a message and return its departure and arrival times."""
        if self.nodes[source] == self.nodes[target]:
            near = self._near
            there = now + near.overhead + nbytes * near.per_byte
            return there, there + (near.latency if source != target else 0.0)
        return self._carry(source, target, nbytes, now, now + self._far.overhead)

    def keeps(self, nbytes: float) -> bool:
        """Return whether a message of `nbytes` is sent eagerly."""
        return nbytes <= self.spec.eager

    def _carry(
        self, source: int, target: int, nbytes: float, now: float, ready: float
    ) -> tuple[float, float]:
        """Queue a message at its ports from `ready`; return departure and arrival."""
        slow, latency = self._slow, self._far.latency
        if slow is not None:
            latency += slow.latency(source, target)
        if nbytes <= CONTROL:
            return ready, ready + latency
        out, into = self.ports[source], self.ports[target]
        began, left = self._out[out].carry(now, ready, nbytes)
        wire = slow.wire(source, target) if slow is not None else None
        if wire is not None:
            left = max(left, wire.carry(now, began, nbytes)[1])
        _, arrived = self._in[into].carry(now, began + latency, nbytes)
        return left, max(arrived, left + latency)

    def _late(self, source: int, target: int) -> float:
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
    ) -> When:
        """Start an RMA operation and return its completion time.

        The target is assumed to respond immediately. Local operations take no time.
        """
        if origin == target:
            return now
        if self.nodes[origin] == self.nodes[target]:
            return now + self._near.operation(kind, nbytes)
        far = self._far
        done = now + far.operation(kind, nbytes)
        if nbytes <= CONTROL:
            return done + 2 * self._late(origin, target)
        asked = now + far.overhead
        if kind in FETCHING:
            asked += far.latency + self._late(origin, target)
            return max(done, self._carry(target, origin, nbytes, now, asked)[1])
        there = self._carry(origin, target, nbytes, now, asked)[1]
        return max(done, there + far.latency + self._late(origin, target))

    def exchange(self, origin: int, target: int, nbytes: float, now: float) -> When:
        """Start a pipelined pairwise average and return its completion time.

        The model is fetched in blocks, and each averaged block is written back. The two
        directions use different ports, so a large model takes little longer than a
        one-way transfer, while a small one costs a get followed by a put.
        """
        here, there = self.ports[origin], self.ports[target]
        if self.nodes[origin] == self.nodes[target]:
            came = now + self._near.operation("get", nbytes)
            return came + self._near.operation("put", nbytes)
        late = self._far.latency + self._late(origin, target)
        asked = now + self._far.overhead + late
        came = self._carry(target, origin, nbytes, now, asked)[1]
        per_byte = max(self._in[here].per_byte, self._in[there].per_byte)
        last = min(nbytes, BLOCK_BYTES) * per_byte
        ready = max(asked, came - last * max(nbytes / BLOCK_BYTES - 1, 0.0))
        put = self._carry(origin, target, nbytes, now, ready)[1]
        least = now + self._far.operation("get", nbytes)  # measured one-way cost
        return max(put, came + last + late, least) + late

    def update(self, rank: int, now: float) -> float:
        """Return the duration of a pass over the model that `rank` starts `now`."""
        return self._update[self._carries(self.nodes[rank], now)]

    def coding(self, codec: str, encoded: int, decoded: int) -> float:
        """Return a codec's time to encode and decode the given numbers of bytes."""
        rates = self.spec.update.codecs.get(codec)
        if rates is None:
            return 0.0
        seconds = encoded * per_byte(rates.encode) + decoded * per_byte(rates.decode)
        return seconds * self.scale

    def _carries(self, node: int, now: float) -> bool:
        """Return whether any NIC of `node` is busy."""
        rails = self.spec.rails
        return any(
            self._out[port].is_busy(now) or self._in[port].is_busy(now)
            for port in range(node * rails, node * rails + rails)
        )

    def answers_in(self, target: int, now: float) -> float:
        """Return the seconds until the next poll of the target's progress thread."""
        period = self.spec.poll
        if self.spec.progress != "thread" or not period:
            return 0.0
        phase = period * target / self.size  # ranks poll out of phase with each other
        return period - (now - phase) % period

    def must_answer(self, origin: int, target: int) -> bool:
        """Return whether an RMA operation needs the target's CPU."""
        return self.targets_answer and self.nodes[origin] != self.nodes[target]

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
        empty = float(self._taken(kind, 0.0, now).seconds[rank])
        if kind == "all-reduce":  # its latency is measured end to end
            empty = max(empty, self.spec.allreduce.seconds)
        on_links = self._on_links(kind, nbytes, rank, now)
        return max(on_links, self._capped(kind, nbytes)), empty

    def _on_links(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> float:
        """Return the time that the payload adds to a collective, from links alone."""
        empty = self._taken(kind, 0.0, now).seconds[rank]
        return float(self._taken(kind, nbytes, now).seconds[rank] - empty)

    def _capped(self, kind: Collective, nbytes: float) -> float:
        """Return the lower bound on the payload's time set by `allreduce.rate`."""
        rate = self.spec.allreduce.rate
        return nbytes * BITS / rate if rate and kind == "all-reduce" else 0.0

    def _taken(self, kind: Collective, nbytes: float, now: float) -> Priced:
        """Return the fastest algorithm and its cost; cached if bandwidth is fixed."""
        if self.spec.background.probability or self.spec.rates:
            return self._priced(kind, nbytes, now)
        if (kind, nbytes) not in self._collectives:
            self._collectives[kind, nbytes] = self._priced(kind, nbytes, now)
        return self._collectives[kind, nbytes]

    def _priced(self, kind: Collective, nbytes: float, now: float) -> Priced:
        links = collective_cost.Links(
            nodes=np.array(self.nodes),
            ports=np.array(self.ports),
            near=(self._near.overhead + self._near.latency, self._near.per_byte),
            seconds=self._far.overhead + self._far.latency + self._port_latency,
            per_byte=np.array([self._out[port].price(now) for port in self.ports]),
            wires=self._slow_wires(),
            cabling=self.cabling,
        )
        names = collective_cost.ALGORITHMS[kind]
        if kind == "all-reduce" and self.spec.allreduce.algorithm != "auto":
            names = (self.spec.allreduce.algorithm,)
        found = [Priced(name, self._seconds(name, nbytes, links)) for name in names]
        return min(found, key=lambda priced: priced.seconds.max())

    def _seconds(
        self, algorithm: str, nbytes: float, links: collective_cost.Links
    ) -> NDArray[np.float64]:
        """Return each rank's time for a collective without competing traffic."""
        return collective_cost.seconds(algorithm, nbytes, links)

    def _slow_wires(self) -> dict[tuple[int, int], tuple[float, float]]:
        """Return the extra latency and seconds per byte of slow inter-node pairs."""
        found = self._slow.wires if self._slow is not None else {}
        nodes = self.nodes
        return {(a, b): each for (a, b), each in found.items() if nodes[a] != nodes[b]}


class Costs:
    """Precomputed costs of one link class, either intra-node or inter-node."""

    def __init__(self, link: LinkSpec) -> None:
        self.latency, self.overhead = link.latency, link.overhead
        self.per_byte = per_byte(link.rate)
        self._measured = {
            kind: (cost.seconds, per_byte(cost.rate))
            for kind, cost in link.operations.items()
        }
        self._asked = 2 * (link.latency + link.overhead)
        self.word = self.operation("word", WORD)

    def operation(self, kind: Operation, size: float) -> float:
        """Return the duration of an RMA operation without contention."""
        seconds, per_byte = self._measured.get(kind, (self._asked, self.per_byte))
        return seconds + size * per_byte
