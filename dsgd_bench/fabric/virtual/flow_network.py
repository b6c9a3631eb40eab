"""Flow-level network model in which concurrent messages share link bandwidth.

On idle links the costs equal those in `network.Interconnect`. Under contention, such as
many workers sending to a server or an all-reduce competing with other traffic, messages
share a link concurrently instead of queueing. See `flows` for the bandwidth allocation.
"""

from collections import Counter
from collections.abc import Sequence
from math import fsum
from typing import NamedTuple, Self

import numpy as np
from msgspec import structs
from numpy.typing import NDArray

from dsgd_bench.arrays import BLOCK_BYTES
from dsgd_bench.fabric.virtual import collective_cost, round_loads
from dsgd_bench.fabric.virtual.collective_cost import Collective, LinkParameters
from dsgd_bench.fabric.virtual.flow_driver import FlowDriver
from dsgd_bench.fabric.virtual.flows import (
    BandwidthFraction,
    Completion,
    Flow,
    Link,
    PendingCompletion,
)
from dsgd_bench.fabric.virtual.network import (
    FETCHING_OPERATIONS,
    MAX_CONTROL_BYTES,
    Interconnect,
)
from dsgd_bench.fabric.virtual.ports import Port
from dsgd_bench.fabric.virtual.round_loads import RoundLoad
from dsgd_bench.fabric.virtual.topology import BuiltInTopology, CustomTopology
from dsgd_bench.fabric.virtual.varying_bandwidth import available_fractions
from dsgd_bench.spec.network import BackgroundSpec, NetworkSpec, Operation
from dsgd_bench.spec.trial import SlowLinksSpec

MAX_CACHED_ROUTES = 2**16
"""Limit on the cache of routes, whose number is quadratic in the number of ranks."""

Times = NDArray[np.float64]
"""Seconds for each rank."""


class CollectivePlan(NamedTuple):
    """One algorithm's work for a collective, beyond the latency of an empty one.

    Attributes
    ----------
    loads : list of RoundLoad
        The rounds between nodes, which congestion slows.
    off_network_seconds : float
        The time that adds to those rounds, and that congestion leaves unchanged.
    idle_seconds : float
        The whole time on idle links. It exceeds the sum of the other two if transfers
        within the nodes run concurrently with the rounds, and are slower.
    """

    loads: list[RoundLoad]
    off_network_seconds: float
    idle_seconds: float

    def seconds_at(self, nbytes: float, now: float) -> float:
        """Return the time that it takes if the bandwidths of `now` persist."""
        per_byte = fsum(load.per_byte_at(now) for load in self.loads)
        return max(self.idle_seconds, self.off_network_seconds + nbytes * per_byte)


class FlowInterconnect(Interconnect):
    """An `Interconnect` with max-min fair link sharing and the same parameters.

    A `World` sets its `flow_driver`. Inter-node transfers return a `PendingCompletion`
    instead of a completion time, because transfers that start later can slow them down.
    """

    waits_for_receive = True
    flow_driver: FlowDriver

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
        # the base class sees constant bandwidth; each `Link` applies its own variation
        constant = structs.replace(spec, background=BackgroundSpec(), rates=())
        super().__init__(
            constant,
            size,
            model_bytes=model_bytes,
            slow=slow,
            ranks_per_worker=ranks_per_worker,
        )
        fractions = available_fractions(
            spec, seed, [port.per_byte for port in self._out]
        )
        self._outward = [*map(self._link, self._out, fractions)]
        self._inward = [*map(self._link, self._in, fractions)]
        self._duplex = [
            Link(link.rate * spec.duplex, available_fraction=link.available_fraction)
            if link and spec.duplex < 2
            else None
            for link in self._outward
        ]
        self._switches = (
            BuiltInTopology(spec, len(self._out))
            if self.link_graph is None
            else CustomTopology(self.link_graph)
        )
        self._bandwidth_varies = any(fractions)
        self._library_busy_until = 0.0
        self._reset_rank_state()

    def _reset_rank_state(self) -> None:
        """Create the links and caches that belong to one set of ranks."""
        self._pair_links: dict[tuple[int, int], Link] = {}
        self._routes: dict[tuple[int, int], list[Link]] = {}
        self._loads: dict[str, tuple[list[RoundLoad], float]] = {}
        self._times: dict[tuple[str, float], tuple[Times, Times]] = {}
        self._plans: dict[tuple[Collective, float], list[CollectivePlan]] = {}
        # These two carry seconds instead of bytes; concurrent collectives share them.
        self._off_network, self._idle_pace = Link(1.0), Link(1.0)

    def among(self, ranks: Sequence[int]) -> Self:
        part = super().among(ranks)
        part._reset_rank_state()
        return part

    def _link(self, port: Port, fraction: BandwidthFraction | None) -> Link | None:
        """Return the `Link` for a port, or None if its bandwidth is unlimited."""
        if not port.per_byte:
            return None
        return Link(1 / port.per_byte, self.spec.crowded, fraction)

    def route(self, source: int, target: int) -> list[Link]:
        """Return the links on the route between two ranks on different nodes."""
        stride = self.ranks_per_worker
        return self._route_of_ranks(source * stride, target * stride)

    def _route_of_ranks(self, source_rank: int, target_rank: int) -> list[Link]:
        """Return the route between two ranks, counting every rank of each group."""
        source_port = self._rank_ports[source_rank]
        target_port = self._rank_ports[target_rank]
        source = source_rank // self.ranks_per_worker
        target = target_rank // self.ranks_per_worker
        links = self._nic_links(source_port, target_port)
        pair_link = (
            self._slow.pair_link(source, target) if self._slow is not None else None
        )
        if pair_link is not None and pair_link.per_byte:
            links.append(
                self._pair_links.setdefault(
                    (source, target), Link(1 / pair_link.per_byte)
                )
            )
        links += self._switches.route(source_port, target_port)
        return [link for link in links if link is not None]

    def _nic_links(self, source_port: int, target_port: int) -> list[Link | None]:
        """Return the one-way and duplex limits at the sending and receiving NICs."""
        duplex = self._duplex
        return [
            self._outward[source_port],
            self._inward[target_port],
            duplex[source_port],
            duplex[target_port],
        ]

    def _is_communicating(self, node: int, now: float) -> bool:
        """Return whether any NIC of `node` currently carries a flow."""
        del now
        return any(link.flows for link in self._ports_of(node))

    def bytes_transferred(self, node: int, now: float) -> float:
        """Return the total bytes sent and received so far by the NICs of `node`."""
        return fsum(link.bytes_transferred(now) for link in self._ports_of(node))

    def _ports_of(self, node: int) -> list[Link]:
        ports = slice(node * self.spec.rails, (node + 1) * self.spec.rails)
        links = *self._outward[ports], *self._inward[ports]
        return [link for link in links if link is not None]

    def _send(self, source: int, target: int, nbytes: float, at: float) -> Flow:
        route = self._routes.get((source, target))
        if route is None:
            route = self.route(source, target)
            if len(self._routes) < MAX_CACHED_ROUTES:
                self._routes[source, target] = route
        return self.flow_driver.send(route, nbytes, at)

    def message(
        self, source: int, target: int, nbytes: float, now: float
    ) -> tuple[Completion, Completion]:
        if nbytes <= MAX_CONTROL_BYTES or self.nodes[source] == self.nodes[target]:
            return super().message(source, target, nbytes, now)
        flow = self._send(source, target, nbytes, now + self._far.overhead)
        one_way = self._far.latency + self._extra_latency(source, target)
        departure = PendingCompletion((flow,), self.flow_driver.end)
        return departure, PendingCompletion((flow,), self.flow_driver.end, one_way)

    def operation(
        self, kind: Operation, origin: int, target: int, nbytes: float, now: float
    ) -> Completion:
        if nbytes <= MAX_CONTROL_BYTES or self.nodes[origin] == self.nodes[target]:
            return super().operation(kind, origin, target, nbytes, now)
        far, extra_latency = self._far, self._extra_latency(origin, target)
        earliest = now + far.operation(kind, nbytes)  # measured cost without contention
        one_way = far.latency + extra_latency
        request_at = now + far.overhead
        if kind in FETCHING_OPERATIONS:
            flow = self._send(target, origin, nbytes, request_at + one_way)
            return PendingCompletion((flow,), self.flow_driver.end, one_way, earliest)
        flow = self._send(origin, target, nbytes, request_at)
        return PendingCompletion((flow,), self.flow_driver.end, 2 * one_way, earliest)

    def exchange(
        self, origin: int, target: int, nbytes: float, now: float
    ) -> Completion:
        if self.nodes[origin] == self.nodes[target]:
            return super().exchange(origin, target, nbytes, now)
        one_way = self._far.latency + self._extra_latency(origin, target)
        request_at = now + self._far.overhead + one_way
        block = min(nbytes, BLOCK_BYTES) / nbytes
        idle_seconds = self._far.operation("get", nbytes)
        fetch = self._send(target, origin, nbytes, request_at)
        write_back = self._send(
            origin, target, nbytes, request_at + one_way + idle_seconds * block
        )
        return PendingCompletion(
            (fetch, write_back), self.flow_driver.end, 2 * one_way, now + idle_seconds
        )

    def start_collective(
        self, kind: Collective, nbytes: float, now: float
    ) -> PendingCompletion | None:
        """Start the flows of a collective, with the algorithm that is fastest `now`.

        Only the rounds between nodes load the links, so congestion slows nothing else.
        `allreduce.bandwidth` is a limit of the MPI library; all-reduces queue for it.

        Returns None if the collective has no inter-node traffic.
        """
        if (kind, nbytes) not in self._plans:
            self._plans[kind, nbytes] = self._plan_collective(kind, nbytes)
        plans = self._plans[kind, nbytes]
        plan = plans[0]
        if self._bandwidth_varies and len(plans) > 1:
            plan = min(plans, key=lambda plan: plan.seconds_at(nbytes, now))
        if not plan.loads or not nbytes:
            return None
        send = self.flow_driver.send
        pace = send([self._idle_pace], plan.idle_seconds, 0.0)
        flow = send([self._off_network], plan.off_network_seconds, 0.0)
        for load in plan.loads:
            flow.successor = Flow(load.messages, load.fraction * nbytes)
            flow = flow.successor
        earliest = 0.0
        if library_seconds := self._library_limit_seconds(kind, nbytes):
            earliest = self._library_busy_until = (
                max(now, self._library_busy_until) + library_seconds
            )
        return PendingCompletion((pace, flow), self.flow_driver.end, 0.0, earliest)

    def _plan_collective(self, kind: Collective, nbytes: float) -> list[CollectivePlan]:
        """Return a plan for each algorithm, the fastest on idle links first."""
        latency = self._fastest_algorithm(kind, 0.0, 0.0).seconds.max()
        plans = []
        for name in self._algorithm_names(kind):
            idle, off_network = self._idle_times(name, nbytes)
            plan = CollectivePlan(
                loads=self._rounds(name)[0],
                off_network_seconds=float(off_network.max() - latency),
                idle_seconds=float(idle.max() - latency),
            )
            plans.append(plan)
        return sorted(plans, key=lambda plan: plan.idle_seconds)

    def _seconds(self, algorithm: str, nbytes: float, links: LinkParameters) -> Times:
        """Return each rank's time, bounded below by the most heavily loaded links."""
        if not nbytes:
            return super()._seconds(algorithm, nbytes, links)
        return self._idle_times(algorithm, nbytes)[0]

    def _idle_times(self, algorithm: str, nbytes: float) -> tuple[Times, Times]:
        """Return each rank's time on idle links, and its part off the network."""
        if (algorithm, nbytes) in self._times:
            return self._times[algorithm, nbytes]
        links = self._link_parameters(self._participant_stride(algorithm), 0.0)
        seconds = collective_cost.collective_seconds(algorithm, nbytes, links)
        off_network = collective_cost.off_network_seconds(algorithm, nbytes, links)
        on_links = nbytes * self._rounds(algorithm)[1]
        if algorithm == "at-once":  # other algorithms include switch links in rounds
            bytes_per_port = nbytes * self.size / len(self._out)
            on_links = max(on_links, self._switches.all_to_all_seconds(bytes_per_port))
        if on_links:
            seconds = np.maximum(seconds, off_network + on_links)
        self._times[algorithm, nbytes] = seconds, off_network
        return seconds, off_network

    def _rounds(self, algorithm: str) -> tuple[list[RoundLoad], float]:
        """Return the rounds of an algorithm, and their seconds per byte of a vector."""
        if algorithm not in self._loads:
            if algorithm != "at-once":
                stride = self._participant_stride(algorithm)
                loads = round_loads.compute_round_loads(
                    algorithm,
                    self._rank_nodes[::stride],
                    lambda a, b: self._route_of_ranks(a * stride, b * stride),
                )
            else:
                loads = self._all_pairs()
            if algorithm == "hierarchical":
                for load in loads:
                    load.fraction /= self.spec.allreduce.efficiency
            self._loads[algorithm] = loads, fsum(load.per_byte() for load in loads)
        return self._loads[algorithm]

    def _all_pairs(self) -> list[RoundLoad]:
        """Return the single round of an all-to-all, as load on the NICs only.

        Tracing its n (n - 1) routes would be too slow, so `_idle_times` accounts for
        the links between switches instead.
        """
        ranks_on_node = Counter(self.nodes)
        messages: Counter[Link] = Counter()
        for node, port in zip(self.nodes, self.ports, strict=True):
            for link in filter(None, self._nic_links(port, port)):
                messages[link] += self.size - ranks_on_node[node]
        return (
            [RoundLoad(dict(messages), 1 / self.size)] if len(ranks_on_node) > 1 else []
        )


def create_interconnect(
    spec: NetworkSpec,
    size: int,
    *,
    model_bytes: int = 0,
    slow: SlowLinksSpec | None = None,
    seed: int = 0,
    ranks_per_worker: int = 1,
) -> Interconnect:
    """Create a trial's network model, with parameters as for `Interconnect`."""
    uses_flows = spec.model == "flows" and spec.inter_node.bandwidth
    model = FlowInterconnect if uses_flows else Interconnect
    return model(
        spec,
        size,
        model_bytes=model_bytes,
        slow=slow,
        seed=seed,
        ranks_per_worker=ranks_per_worker,
    )
