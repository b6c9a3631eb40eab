"""Validation rules for simulated trials, applied by `checks`.

Each rule yields (violated, error message) pairs.
"""

from collections.abc import Iterator

from dsgd_bench.exchanges.codecs import CODECS
from dsgd_bench.fabric.virtual.link_graph import LinkGraph
from dsgd_bench.fabric.virtual.varying_bandwidth import RecordedBandwidths
from dsgd_bench.spec.network import NetworkSpec, TopologySpec
from dsgd_bench.spec.strict import keys_of
from dsgd_bench.spec.trial import Trial

GROUPS = ("group", "oversubscription")
TOPOLOGY_KEYS = {
    "switch": (),
    "two-level": GROUPS,
    "fat-tree": (*GROUPS, "spines"),
    "dragonfly": GROUPS,
    "cables": ("cables",),
}
"""The keys that apply to each kind of topology, besides ``kind``."""


def _simulated(trial: Trial) -> Iterator[tuple[object, str]]:
    c = trial.compute
    yield (
        trial.network is not None and c.mode == "measured",
        "compute.mode is measured, but a simulation needs a gradient time: set "
        "compute.mode to emulated with compute.seconds, or draw times from the trace "
        "of a real run with simulate --compute-from TRACE",
    )
    yield (
        trial.network is not None and c.device != "cpu",
        f"compute.device is {c.device}, but simulated ranks compute in one process on "
        "the CPU: remove compute.device",
    )
    n = trial.network or NetworkSpec()
    shared = next(_of_shared_links(n), "")
    yield (
        n.model == "ports" and shared,
        f"network.{shared} has no effect when network.model is ports: set "
        "network.model to flows, or remove the key",
    )
    yield (
        n.model == "flows"
        and not n.inter_node.bandwidth
        and n.topology.kind != "switch",
        "network.topology needs the NIC bandwidth: set network.inter_node.bandwidth",
    )
    yield (
        n.update.busy_rate and not n.update.rate,
        "network.update.busy_rate (update throughput during transfers) needs "
        "network.update.rate (throughput without transfers): set both",
    )
    unknown = [name for name in n.update.codecs if name not in CODECS]
    yield (
        unknown,
        f"network.update.codecs has {next(iter(unknown), '')!r}, which is not a "
        f"codec: choose one of {', '.join(CODECS)}",
    )


def _topology(trial: Trial) -> Iterator[tuple[object, str]]:
    topology = (trial.network or NetworkSpec()).topology
    for key in keys_of(TopologySpec):
        kinds = [f'"{kind}"' for kind, keys in TOPOLOGY_KEYS.items() if key in keys]
        counts = key == "kind" or key in TOPOLOGY_KEYS[topology.kind]
        yield (
            not counts and _differ(topology, TopologySpec(), key),
            f"network.topology.{key} has no effect when network.topology.kind is "
            f"{topology.kind}: set the kind to {' or '.join(kinds)}, or remove the key",
        )
    yield (
        topology.kind == "cables" and not topology.cables,
        "network.topology.cables is missing for kind cables: set it to a file that "
        "lists the links",
    )


def _ports(trial: Trial) -> Iterator[tuple[object, str]]:
    n = trial.network or NetworkSpec()
    yield (
        n.background.share and not n.background.probability,
        "network.background.share has no effect when network.background.probability "
        "is 0: set the probability that a NIC is congested, or set the share to 0",
    )
    yield (
        n.rails > n.ranks_per_node,
        f"network.rails is {n.rails} but network.ranks_per_node is "
        f"{n.ranks_per_node}, and each rank uses one NIC: use at least one rank per "
        "rail, or fewer rails and a higher network.inter_node.bandwidth",
    )
    yield (
        n.rates and not n.inter_node.bandwidth,
        "network.rates needs the NIC bandwidth: set network.inter_node.bandwidth",
    )
    yield (
        n.cpu_rate and not n.inter_node.bandwidth,
        "network.cpu_rate needs the NIC bandwidth: set network.inter_node.bandwidth",
    )
    RecordedBandwidths(n.rates)  # the constructors validate their input
    if n.topology.kind == "cables":
        LinkGraph(n, trial.ranks)


def _slow_links(trial: Trial) -> Iterator[tuple[object, str]]:
    """Check that slow links are inter-node, as intra-node messages use no NIC."""
    links = trial.slowdown.links
    per_node = trial.network.ranks_per_node if trial.network else 1
    yield (
        links.label and 1 < trial.ranks <= per_node,
        f"slowdown.links applies to inter-node links, but all {trial.ranks} ranks are "
        f"on one simulated node: use more than {per_node} ranks, or a network with "
        "fewer ranks per node",
    )
    for pair in links.pairs:
        nodes = {int(rank) // per_node for rank in pair.split("-")}
        yield (
            len(nodes) == 1,
            f"slowdown.links.pairs contains {pair}, but both ranks are on one "
            f"simulated node of {per_node} ranks: use ranks on different nodes",
        )


def _of_shared_links(network: NetworkSpec) -> Iterator[str]:
    """Yield the non-default network keys that have no effect in the ``ports`` model."""
    usual = NetworkSpec()
    for key in ("duplex", "crowded", "cpu_rate"):
        if _differ(network, usual, key):
            yield key
    for key in keys_of(TopologySpec):
        if _differ(network.topology, usual.topology, key):
            yield f"topology.{key}"


def _differ(one: object, other: object, key: str) -> bool:
    return bool(getattr(one, key) != getattr(other, key))


RULES = (_simulated, _topology, _ports, _slow_links)
