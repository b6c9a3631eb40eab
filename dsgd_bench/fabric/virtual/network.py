"""What a simulated network charges: ports of nodes, links between them, all-reduces.

LogGP (A. Alexandrov et al., "LogGP: incorporating long messages into the LogP model",
SPAA 1995), with a port for each direction of every node, as where a switch has no
bottleneck of its own. A message to another node occupies its sender for `o`, passes
the port out of its node at 1 / G, travels for L and passes the port into the other
node, cut through: it can be in both at once. Messages that meet at a port go one after
the other, so servers and shared links congest. Words and stamps slip in between.
Between ranks of one node a message costs what shared memory does, and no port.

A one-sided operation is a request and an answer; its origin has nothing else to do
until then. Where the network's hardware cannot perform it, the target must: at once
if it is in a call of MPI's, else when its progress thread looks next, or, without one,
when it calls MPI again.

Arithmetic on a model takes its time, too, and longer while its node sends or receives.

Messages that share ports side by side, and cables between switches: `shared_links`.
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
"""Bytes on the wire up to which a message slips in between others: words, stamps."""

FETCHING = ("get", "fetch")
"""Operations whose data come from the target."""


@dataclass(frozen=True)
class Network:
    """A hostile network, for tests: latency plus size over bandwidth, and torn.

    Attributes
    ----------
    latency : float
        Seconds of every operation between two ranks.
    bandwidth : float
        Bytes per second.
    jitter : float
        Every delay is stretched by a factor from 1 to 1 + `jitter`, drawn by the seed.
    pieces : int
        Pieces in which a put or a get arrives, others running in between; the cost
        of the whole is the same.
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
        """Send a message; return when it has left its sender, and when it is there."""
        del source, target  # all are equally far
        there = now + self.latency + nbytes / self.bandwidth
        return there, there

    def keeps(self, nbytes: float) -> bool:
        """Tell whether a message leaves before a rank has asked for it: none does."""
        del nbytes
        return False

    def collective(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> tuple[float, float]:
        """Return the seconds that links are occupied, and the latency on top."""
        del kind, rank, now
        return nbytes / self.bandwidth, self.latency


class Interconnect:
    """A network of nodes; every method returns seconds of virtual time.

    Sizes are bytes on the wire: those of a vector, as windows and messages have it, are
    `scale` times as many, those of words are the same.

    Parameters
    ----------
    spec : NetworkSpec
        Its numbers.
    size : int
        Ranks.
    model_bytes : int
        Size of the model that is computed with; `spec.wire_bytes` is what it stands
        for on the wire.
    slow : SlowLinksSpec, optional
        Links that are slower than the others.
    seed : int
        Of the traffic of others.

    Attributes
    ----------
    scale : float
        Bytes on the wire per byte of a vector.
    nodes, ports : list of int
        Every rank's node, and the port by which it leaves that.
    cabling : Cabling or None
        What connects the nodes, where cables are given one by one.
    targets_answer : bool
        Whether targets must answer themselves: no hardware does it for them.
    prices_updates : bool
        Whether arithmetic on a model takes time.
    """

    jitter = 0.0
    pieces = 1
    on_request = False  # long messages cross the network when they are sent
    one_node = False  # what ranks store and load would have no price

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
        """Send a message; return when it has left its sender, and when it is there."""
        if self.nodes[source] == self.nodes[target]:
            near = self._near
            there = now + near.overhead + nbytes * near.per_byte
            return there, there + (near.latency if source != target else 0.0)
        return self._carry(source, target, nbytes, now, now + self._far.overhead)

    def keeps(self, nbytes: float) -> bool:
        """Tell whether a message leaves before a rank has asked for it."""
        return nbytes <= self.spec.eager

    def _carry(
        self, source: int, target: int, nbytes: float, now: float, ready: float
    ) -> tuple[float, float]:
        """Take a message that is `ready` then from port to port."""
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
        """Return by how much a message is later than on other links."""
        return self._slow.latency(source, target) if self._slow is not None else 0.0

    def word(self, origin: int, target: int, now: float) -> float:
        """Start a one-sided operation on a word, as `operation` does."""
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
        """Start a one-sided operation that is answered at once; return when it is done.

        An operation on the own memory takes no time.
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
        """Get a model in blocks, put each back averaged; return when all is done.

        What comes and what goes share no port: a long model takes little more time
        than one way, a short one is a get and then a put.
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
        least = now + self._far.operation("get", nbytes)  # as measured, one way
        return max(put, came + last + late, least) + late

    def update(self, rank: int, now: float) -> float:
        """Return what one pass over a model takes that a rank starts now."""
        return self._update[self._carries(self.nodes[rank], now)]

    def coding(self, codec: str, encoded: int, decoded: int) -> float:
        """Return a codec's seconds to write and to read vectors of so many bytes."""
        rates = self.spec.update.codecs.get(codec)
        if rates is None:
            return 0.0
        seconds = encoded * per_byte(rates.encode) + decoded * per_byte(rates.decode)
        return seconds * self.scale

    def _carries(self, node: int, now: float) -> bool:
        """Tell whether messages pass a port of a node."""
        rails = self.spec.rails
        return any(
            self._out[port].is_busy(now) or self._in[port].is_busy(now)
            for port in range(node * rails, node * rails + rails)
        )

    def answers_in(self, target: int, now: float) -> float:
        """Return the seconds until a computing target's progress thread looks."""
        period = self.spec.poll
        if self.spec.progress != "thread" or not period:
            return 0.0
        phase = period * target / self.size  # the threads of ranks are not in step
        return period - (now - phase) % period

    def must_answer(self, origin: int, target: int) -> bool:
        """Tell whether the target's processor takes part in an operation."""
        return self.targets_answer and self.nodes[origin] != self.nodes[target]

    def collective(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> tuple[float, float]:
        """Return what a collective takes that all enter `now`, as `rank` sees it.

        Returns
        -------
        tuple of float
            Seconds for which links are occupied, and the latency on top.
        """
        if self.size == 1:
            return 0.0, 0.0
        empty = float(self._taken(kind, 0.0, now).seconds[rank])
        if kind == "all-reduce":  # measured as a whole
            empty = max(empty, self.spec.allreduce.seconds)
        on_links = self._on_links(kind, nbytes, rank, now)
        return max(on_links, self._capped(kind, nbytes)), empty

    def _on_links(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> float:
        """Return the seconds that its bytes add to a collective, by the links alone."""
        empty = self._taken(kind, 0.0, now).seconds[rank]
        return float(self._taken(kind, nbytes, now).seconds[rank] - empty)

    def _capped(self, kind: Collective, nbytes: float) -> float:
        """Return the seconds that they add at least, by `allreduce.rate`."""
        rate = self.spec.allreduce.rate
        return nbytes * BITS / rate if rate and kind == "all-reduce" else 0.0

    def _taken(self, kind: Collective, nbytes: float, now: float) -> Priced:
        """Return the quickest algorithm; priced once where it always takes as long."""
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
        """Return when each rank is done with a collective that meets no traffic."""
        return collective_cost.seconds(algorithm, nbytes, links)

    def _slow_wires(self) -> dict[tuple[int, int], tuple[float, float]]:
        """Return the wires of slow pairs between nodes: seconds, and those per byte."""
        found = self._slow.wires if self._slow is not None else {}
        nodes = self.nodes
        return {(a, b): each for (a, b), each in found.items() if nodes[a] != nodes[b]}


class Costs:
    """The numbers of one class of pairs, ready for use."""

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
        """Return what an operation takes where no other is under way."""
        seconds, per_byte = self._measured.get(kind, (self._asked, self.per_byte))
        return seconds + size * per_byte
