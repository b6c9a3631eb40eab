"""Validation rules for simulated trials, applied by `checks`.

Each rule yields (violated, error message) pairs.
"""

from collections.abc import Iterator
from itertools import pairwise

from dsgd_bench.spec.network import PRESETS, AllReduceSpec, NetworkSpec, TopologySpec
from dsgd_bench.spec.schema import keys_of
from dsgd_bench.spec.trial import Trial

GROUP_KEYS = ("group", "oversubscription")
TOPOLOGY_KEYS = {
    "switch": (),
    "two-level": GROUP_KEYS,
    "fat-tree": (*GROUP_KEYS, "spines"),
    "dragonfly": GROUP_KEYS,
    "cables": ("cables",),
}
"""The keys that apply to each kind of topology, besides ``kind``."""


def _simulation_rules(trial: Trial) -> Iterator[tuple[object, str]]:
    compute = trial.compute
    yield (
        trial.network is not None and compute.mode == "measured",
        "compute.mode is measured, but a simulation needs a gradient time: set "
        "compute.mode to emulated with compute.seconds, or draw times from the trace "
        "of a real run with simulate --compute-from TRACE",
    )
    yield (
        trial.network is not None and compute.device != "cpu",
        f"compute.device is {compute.device}, "
        "but simulated ranks compute in one process on the CPU: remove compute.device",
    )
    network = trial.network or NetworkSpec()
    flow_key = next(_flow_model_keys(network), "")
    yield (
        network.model == "ports" and flow_key,
        f"network.{flow_key} has no effect when network.model is ports: set "
        "network.model to flows, or remove the key",
    )
    yield (
        network.model == "flows"
        and not network.inter_node.bandwidth
        and network.topology.kind != "switch",
        "network.topology needs the NIC bandwidth: set network.inter_node.bandwidth "
        "or network.preset",
    )
    yield (
        network.update.busy_rate and not network.update.rate,
        "network.update.busy_rate (update throughput during transfers) needs "
        "network.update.rate (throughput without transfers): set both",
    )
    if network.update.codecs:  # otherwise a rank need not import the codecs
        from dsgd_bench.exchanges.codecs import CODECS

        unknown = [name for name in network.update.codecs if name not in CODECS]
        yield (
            unknown,
            f"network.update.codecs has {next(iter(unknown), '')!r}, which is not a "
            f"codec: choose one of {', '.join(CODECS)}",
        )


def _topology_rules(trial: Trial) -> Iterator[tuple[object, str]]:
    topology = (trial.network or NetworkSpec()).topology
    for key in keys_of(TopologySpec):
        kinds = [f'"{kind}"' for kind, keys in TOPOLOGY_KEYS.items() if key in keys]
        has_effect = key == "kind" or key in TOPOLOGY_KEYS[topology.kind]
        yield (
            not has_effect and _differ(topology, TopologySpec(), key),
            f"network.topology.{key} has no effect when network.topology.kind is "
            f"{topology.kind}: set the kind to {' or '.join(kinds)}, or remove the key",
        )
    yield (
        topology.kind == "cables" and not topology.cables,
        "network.topology.cables is missing for kind cables: set it to a file that "
        "lists the links",
    )


def _allreduce_rules(trial: Trial) -> Iterator[tuple[object, str]]:
    network = trial.network or NetworkSpec()
    allreduce, preset = network.allreduce, PRESETS.get(network.name, NetworkSpec())
    for key in ("efficiency", "fill_seconds", "fill_bytes", "intra_node_speedup"):
        yield (
            allreduce.algorithm != "hierarchical"
            and _differ(allreduce, AllReduceSpec(), key)
            and _differ(allreduce, preset.allreduce, key),  # not merely inherited
            f"network.allreduce.{key} has no effect when network.allreduce.algorithm "
            f"is {allreduce.algorithm}: set the algorithm to hierarchical, or remove "
            "the key",
        )
    yield (
        len(allreduce.sizes) != len(allreduce.fractions),
        f"network.allreduce has {len(allreduce.sizes)} sizes but "
        f"{len(allreduce.fractions)} fractions: give one fraction for each size",
    )
    yield (
        allreduce.sizes and not allreduce.bandwidth,
        "network.allreduce.fractions has no effect when network.allreduce.bandwidth "
        "is 0: set the bandwidth, or set the sizes and fractions to []",
    )
    yield (
        any(a >= b for a, b in pairwise(allreduce.sizes)),
        "network.allreduce.sizes must increase: sort them, and their fractions",
    )


def _nic_rules(trial: Trial) -> Iterator[tuple[object, str]]:
    network = trial.network or NetworkSpec()
    yield (
        network.background.share and not network.background.probability,
        "network.background.share has no effect when network.background.probability "
        "is 0: set the probability that a NIC is congested, or set the share to 0",
    )
    yield (
        network.rails > network.ranks_per_node,
        f"network.rails is {network.rails} but network.ranks_per_node is "
        f"{network.ranks_per_node}, and each rank uses one NIC: "
        "use at least one rank per "
        "rail, or fewer rails and a higher network.inter_node.bandwidth",
    )
    yield (
        network.rates and not network.inter_node.bandwidth,
        "network.rates needs the NIC bandwidth: set network.inter_node.bandwidth "
        "or network.preset",
    )
    yield (
        network.cpu_rate and not network.inter_node.bandwidth,
        "network.cpu_rate needs the NIC bandwidth: set network.inter_node.bandwidth "
        "or network.preset",
    )
    yield (
        network.staging.host_rate and not network.staging.bandwidth,
        "network.staging.host_rate needs a bus: set network.staging.bandwidth",
    )
    from dsgd_bench.fabric.virtual.varying_bandwidth import RecordedBandwidths

    RecordedBandwidths(network.rates)  # the constructors validate their input
    if network.topology.kind == "cables":
        from dsgd_bench.fabric.virtual.link_graph import LinkGraph

        LinkGraph(network, trial.mpi_ranks)


def _group_rules(trial: Trial) -> Iterator[tuple[object, str]]:
    size = trial.ranks_per_worker
    per_node = trial.network.ranks_per_node if trial.network else size
    yield (
        per_node % size and trial.mpi_ranks > per_node,
        f"study.ranks_per_worker is {size} but network.ranks_per_node is {per_node}, "
        f"so a group would span nodes: set network.ranks_per_node to a multiple of "
        f"{size}, or use another group size",
    )


def _slow_link_rules(trial: Trial) -> Iterator[tuple[object, str]]:
    """Check that slow links are inter-node, as intra-node messages use no NIC."""
    links = trial.slowdown.links
    per_node = trial.network.ranks_per_node if trial.network else 1
    yield (
        links.label and trial.ranks > 1 and trial.mpi_ranks <= per_node,
        f"slowdown.links applies to inter-node links, but all {trial.mpi_ranks} ranks "
        f"are on one simulated node: use more than {per_node} ranks, or a network with "
        "fewer ranks per node",
    )
    for pair in links.pairs:
        leaders = (int(worker) * trial.ranks_per_worker for worker in pair.split("-"))
        nodes = {rank // per_node for rank in leaders}
        yield (
            len(nodes) == 1,
            f"slowdown.links.pairs contains {pair}, but both ranks are on one "
            f"simulated node of {per_node} ranks: use ranks on different nodes",
        )


def _flow_model_keys(network: NetworkSpec) -> Iterator[str]:
    """Yield the non-default network keys that have no effect in the ``ports`` model."""
    default = NetworkSpec()
    for key in ("duplex", "crowded", "cpu_rate"):
        if _differ(network, default, key):
            yield key
    for key in keys_of(TopologySpec):
        if _differ(network.topology, default.topology, key):
            yield f"topology.{key}"


def _differ(first: object, second: object, key: str) -> bool:
    return bool(getattr(first, key) != getattr(second, key))


RULES = (
    _simulation_rules,
    _topology_rules,
    _allreduce_rules,
    _nic_rules,
    _group_rules,
    _slow_link_rules,
)
