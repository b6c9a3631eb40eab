"""The diagnosis of a benchmark, which also covers simulated networks.

Their slow links and shared uplinks follow from their settings.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import chain, pairwise
from math import inf
from statistics import fmean, median

from dsgd_bench.analysis.diagnosis.detection import diagnose
from dsgd_bench.analysis.diagnosis.evidence import list_ranks
from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Fault, Finding
from dsgd_bench.analysis.diagnosis.rings import (
    SLOW_FRACTION,
    find_healthy_rate,
)
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.link_graph import LinkGraph
from dsgd_bench.fabric.virtual.topology import BuiltInTopology, CustomTopology
from dsgd_bench.fabric.virtual.varying_bandwidth import RecordedBandwidths
from dsgd_bench.spec.network import LinkSpec, NetworkSpec, TopologySpec

SAMPLED_TIMES = 32
"""Times within a trial over which a recorded bandwidth is averaged."""


def diagnose_benchmark(runs: Sequence[RunMetrics]) -> Diagnosis:
    """Return the diagnosis of the measured or the simulated runs of one job size."""
    if any(run.fabric == "virtual" for run in runs):
        return diagnose(runs, diagnose_network=_diagnose_simulated_links)
    return diagnose(runs)


def _diagnose_simulated_links(
    runs: Sequence[RunMetrics], hosts: tuple[str, ...]
) -> Diagnosis:
    """Return the findings and the rates of the network on which runs were simulated."""
    names = tuple(dict.fromkeys(hosts))
    if len(names) < 2 or not runs[0].trial.factors.get("network.inter_node.bandwidth"):
        return Diagnosis(hosts)
    try:
        network = _SimulatedNetwork(runs, len(names))
    except ConfigError:  # a trace with damaged settings
        return Diagnosis(hosts)
    rates, nodes = network.node_rates, range(len(names))
    link_rate = find_healthy_rate(rates)
    healthy = [node for node in nodes if rates[node] >= SLOW_FRACTION * link_rate]

    findings = []
    if slow := tuple(names[node] for node in sorted({*nodes} - {*healthy})):
        ranks, rate = list_ranks(slow, hosts), min(rates)
        findings.append(
            Finding(Fault.SLOW_LINK, slow, ranks, link_rate / rate, measured=rate)
        )
    by_rack = list(chain.from_iterable(network.racks))
    share, uplink = network.share_uplinks(nodes), network.share_uplinks(by_rack)
    if share < SLOW_FRACTION * link_rate:
        groups = tuple(tuple(names[node] for node in rack) for rack in network.racks)
        ranks = list_ranks(names, hosts)
        finding = Finding(Fault.SHARED_UPLINK, (), ranks, link_rate / share, groups)
        findings.append(replace(finding, measured=uplink))
    is_better = share < min(uplink, SLOW_FRACTION * link_rate)
    return Diagnosis(
        hosts,
        tuple(findings),
        ring_rate=network.rate_ring(nodes),
        healthy_rate=network.rate_ring(healthy),
        host_order=tuple(names[node] for node in by_rack) if is_better else (),
        reordered_rate=network.rate_ring(by_rack) if is_better else 0.0,
        link_rate=link_rate,
        host_rates=tuple(rates),
    )


class _SimulatedNetwork:
    """The mean bit/s of each node during a trial, and the nodes on each switch."""

    def __init__(self, runs: Sequence[RunMetrics], nodes: int) -> None:
        spec = _read_network(runs[0])
        self._rails = spec.rails
        self._used_rails = min(spec.rails, spec.ranks_per_node)
        bandwidth, port_count = spec.inter_node.bandwidth, nodes * spec.rails
        self._topology: BuiltInTopology | CustomTopology
        if spec.topology.kind == "cables":
            graph = LinkGraph(spec, runs[0].trial.ranks)
            self._topology, ports = CustomTopology(graph), graph.ports
        else:
            self._topology = BuiltInTopology(spec, port_count)
            per_switch = spec.topology.group * spec.rails
            ports = [(str(port // per_switch), bandwidth) for port in range(port_count)]

        seconds = median(sum(x.times.seconds.values()) / x.trial.workers for x in runs)
        times = [seconds * (i + 0.5) / SAMPLED_TIMES for i in range(SAMPLED_TIMES)]
        recorded = RecordedBandwidths(spec.rates)
        self.node_rates: list[float] = []
        nodes_by_switch = defaultdict(list)
        for node in range(nodes):
            first = node * spec.rails
            switches, rates = zip(*ports[first : first + self._used_rails], strict=True)
            rate = min(bandwidth, *rates)
            if fraction_at := recorded.for_node(node, rate):
                rate *= fmean(fraction_at(time)[0] for time in times)
            self.node_rates.append(self._used_rails * rate)
            nodes_by_switch[switches[0]].append(node)
        self.racks = list(nodes_by_switch.values())

    def share_uplinks(self, order: Sequence[int]) -> float:
        """Return the bit/s per node that the links between switches allow a ring."""
        crossed = []
        for source, target in pairwise([*order, order[0]]):
            for rail in range(self._used_rails):
                ends = source * self._rails + rail, target * self._rails + rail
                crossed += self._topology.route(*ends)
        shares = [8 * link.rate / flows for link, flows in Counter(crossed).items()]
        return self._used_rails * min(shares, default=inf)

    def rate_ring(self, order: Sequence[int]) -> float:
        """Return the bit/s per node on the slowest edge of a ring."""
        slowest = min(self.node_rates[node] for node in order)
        return min(slowest, self.share_uplinks(order))


def _read_network(run: RunMetrics) -> NetworkSpec:
    settings, topology = run.trial.factors, {}
    for name in TopologySpec.__struct_fields__:
        if (key := f"network.topology.{name}") in settings:
            topology[name] = settings[key]
    return NetworkSpec(
        inter_node=LinkSpec(bandwidth=settings["network.inter_node.bandwidth"]),
        ranks_per_node=settings.get("network.ranks_per_node", 1),
        rails=settings.get("network.rails", 1),
        rates=settings.get("network.rates", ()),
        topology=TopologySpec(**topology),
    )
