"""Flow-level network model in which concurrent messages share link bandwidth.

On idle links the costs equal those in `network.Interconnect`. Under contention, such as
many workers sending to a server or an all-reduce competing with other traffic, messages
share a link concurrently instead of queueing. See `flows` for the bandwidth allocation.
"""

from collections import Counter
from math import fsum

import numpy as np
from msgspec import structs
from numpy.typing import NDArray

from dsgd_bench.arrays import BLOCK_BYTES
from dsgd_bench.fabric.virtual import rounds
from dsgd_bench.fabric.virtual.carrier import Carrier
from dsgd_bench.fabric.virtual.changes import changes
from dsgd_bench.fabric.virtual.collective_cost import ROUNDS, Collective, Links
from dsgd_bench.fabric.virtual.flows import Changing, Flow, Link, Passage, When
from dsgd_bench.fabric.virtual.network import CONTROL, FETCHING, Interconnect
from dsgd_bench.fabric.virtual.ports import Port
from dsgd_bench.fabric.virtual.rounds import Load
from dsgd_bench.fabric.virtual.topology import Cables, Switches
from dsgd_bench.spec.network import BackgroundSpec, NetworkSpec, Operation
from dsgd_bench.spec.trial import SlowLinksSpec


class SharedInterconnect(Interconnect):
    """An `Interconnect` with max-min fair link sharing and the same parameters.

    A `World` sets its `carrier`. Inter-node transfers return a `Passage` instead of a
    completion time, because transfers that start later can slow them down.
    """

    on_request = True
    carrier: Carrier

    def __init__(
        self,
        spec: NetworkSpec,
        size: int,
        *,
        model_bytes: int = 0,
        slow: SlowLinksSpec | None = None,
        seed: int = 0,
    ) -> None:
        # the base class sees constant bandwidth; each `Link` applies its own variation
        empty = structs.replace(spec, background=BackgroundSpec(), rates=())
        super().__init__(empty, size, model_bytes=model_bytes, slow=slow)
        left = changes(spec, seed, [port.per_byte for port in self._out])
        self._outward = [*map(self._link, self._out, left)]
        self._inward = [*map(self._link, self._in, left)]
        self._both = [
            Link(link.rate * spec.duplex, changing=link.changing)
            if link and spec.duplex < 2
            else None
            for link in self._outward
        ]
        self._switches = (
            Switches(spec, len(self._out))
            if self.cabling is None
            else Cables(self.cabling)
        )
        self._wires: dict[tuple[int, int], Link] = {}
        self._loads: dict[str, tuple[list[Load], float]] = {}
        self._capped_until = 0.0

    def _link(self, port: Port, left: Changing | None) -> Link | None:
        """Return the `Link` for a port, or None if its bandwidth is unlimited."""
        if not port.per_byte:
            return None
        return Link(1 / port.per_byte, self.spec.crowded, left)

    def route(self, source: int, target: int) -> list[Link]:
        """Return the links on the route between two ranks on different nodes."""
        out, into = self.ports[source], self.ports[target]
        links = self._ends(out, into)
        wire = self._slow.wire(source, target) if self._slow is not None else None
        if wire is not None and wire.per_byte:
            links.append(
                self._wires.setdefault((source, target), Link(1 / wire.per_byte))
            )
        links += self._switches.between(out, into)
        return [link for link in links if link is not None]

    def _ends(self, out: int, into: int) -> list[Link | None]:
        """Return the one-way and duplex limits at the sending and receiving NICs."""
        both = self._both
        return [self._outward[out], self._inward[into], both[out], both[into]]

    def _carries(self, node: int, now: float) -> bool:
        """Return whether any NIC of `node` currently carries a flow."""
        del now
        return any(link.flows for link in self._ports_of(node))

    def passed(self, node: int, now: float) -> float:
        """Return the total bytes sent and received so far by the NICs of `node`."""
        return fsum(link.passed(now) for link in self._ports_of(node))

    def _ports_of(self, node: int) -> list[Link]:
        ports = slice(node * self.spec.rails, (node + 1) * self.spec.rails)
        links = *self._outward[ports], *self._inward[ports]
        return [link for link in links if link is not None]

    def _send(self, source: int, target: int, nbytes: float, at: float) -> Flow:
        return self.carrier.send(self.route(source, target), nbytes, at)

    def message(
        self, source: int, target: int, nbytes: float, now: float
    ) -> tuple[When, When]:
        """Send a message and return its departure and arrival times."""
        if nbytes <= CONTROL or self.nodes[source] == self.nodes[target]:
            return super().message(source, target, nbytes, now)
        flow = self._send(source, target, nbytes, now + self._far.overhead)
        there = self._far.latency + self._late(source, target)
        left = Passage((flow,), self.carrier.end)
        return left, Passage((flow,), self.carrier.end, there)

    def operation(
        self, kind: Operation, origin: int, target: int, nbytes: float, now: float
    ) -> When:
        """Start an RMA operation and return its completion time."""
        if nbytes <= CONTROL or self.nodes[origin] == self.nodes[target]:
            return super().operation(kind, origin, target, nbytes, now)
        far, late = self._far, self._late(origin, target)
        least = now + far.operation(kind, nbytes)  # measured cost without contention
        one_way = far.latency + late
        asked = now + far.overhead
        if kind in FETCHING:
            flow = self._send(target, origin, nbytes, asked + one_way)
            return Passage((flow,), self.carrier.end, one_way, least)
        flow = self._send(origin, target, nbytes, asked)
        return Passage((flow,), self.carrier.end, 2 * one_way, least)

    def exchange(self, origin: int, target: int, nbytes: float, now: float) -> When:
        """Start a pipelined pairwise average and return its completion time."""
        if self.nodes[origin] == self.nodes[target]:
            return super().exchange(origin, target, nbytes, now)
        one_way = self._far.latency + self._late(origin, target)
        asked = now + self._far.overhead + one_way
        block = min(nbytes, BLOCK_BYTES) / nbytes
        alone = self._far.operation("get", nbytes)
        came = self._send(target, origin, nbytes, asked)
        put = self._send(origin, target, nbytes, asked + one_way + alone * block)
        return Passage((came, put), self.carrier.end, 2 * one_way, now + alone)

    def _on_links(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> float:
        """Return the time that the payload adds to a collective on idle links."""
        seconds = super()._on_links(kind, nbytes, rank, now)
        if kind == "all-to-all":  # other collectives include switch links in rounds
            each = nbytes * self.size / len(self._out)
            seconds = max(seconds, self._switches.between_all(each))
        return seconds

    def start_collective(
        self, kind: Collective, nbytes: float, rank: int, now: float
    ) -> Passage | None:
        """Start the flows of a collective, which `rank` is the last to enter.

        If its time on idle links exceeds the time of its inter-node traffic, all rounds
        are stretched proportionally. `allreduce.rate` is a limit of the MPI library, so
        all-reduces queue for it without loading the links; modeling it as longer rounds
        would create contention on links that have spare capacity.

        Returns None if the collective has no inter-node traffic.
        """
        seconds = self._on_links(kind, nbytes, rank, now)
        loads, per_byte = self._rounds(self._taken(kind, nbytes, 0.0).algorithm)
        if not loads or not seconds:
            return None
        flow = self.carrier.send((), 0.0, 0.0)  # an empty flow starts the first round
        for load in loads:
            flow.then = Flow(load.messages, load.share * seconds / per_byte)
            flow = flow.then
        least = 0.0
        if capped := self._capped(kind, nbytes):
            least = self._capped_until = max(now, self._capped_until) + capped
        return Passage((flow,), self.carrier.end, 0.0, least)

    def _seconds(
        self, algorithm: str, nbytes: float, links: Links
    ) -> NDArray[np.float64]:
        """Return each rank's time, bounded below by the most heavily loaded links."""
        empty = super()._seconds(algorithm, 0.0, links)
        if not nbytes:
            return empty
        least = empty + nbytes * self._rounds(algorithm)[1]
        return np.maximum(super()._seconds(algorithm, nbytes, links), least)

    def _rounds(self, algorithm: str) -> tuple[list[Load], float]:
        """Return the rounds of an algorithm, and their seconds per byte of a vector."""
        if algorithm not in self._loads:
            if algorithm in ROUNDS:
                loads = rounds.loads(algorithm, self.nodes, self.route)
            else:
                loads = self._all_pairs()
            self._loads[algorithm] = loads, fsum(load.per_byte() for load in loads)
        return self._loads[algorithm]

    def _all_pairs(self) -> list[Load]:
        """Return the single round of an all-to-all, as load on the NICs only.

        Tracing its n (n - 1) routes would be too slow, so `_on_links` accounts for the
        links between switches instead.
        """
        here = Counter(self.nodes)
        messages: Counter[Link] = Counter()
        for node, port in zip(self.nodes, self.ports, strict=True):
            for link in filter(None, self._ends(port, port)):
                messages[link] += self.size - here[node]
        return [Load(dict(messages), 1 / self.size)] if len(here) > 1 else []


def interconnect(
    spec: NetworkSpec,
    size: int,
    *,
    model_bytes: int = 0,
    slow: SlowLinksSpec | None = None,
    seed: int = 0,
) -> Interconnect:
    """Create a trial's network model, with parameters as for `Interconnect`."""
    shares = spec.model == "flows" and spec.far.rate
    kind = SharedInterconnect if shares else Interconnect
    return kind(spec, size, model_bytes=model_bytes, slow=slow, seed=seed)
