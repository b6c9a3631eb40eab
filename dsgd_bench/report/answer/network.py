"""The description of a simulated network: by its preset, or else by its values."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from dsgd_bench.analysis import labels
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.spec.network import PCIE_STAGING, PRESETS

BANDWIDTH, LATENCY = "network.inter_node.bandwidth", "network.inter_node.latency"

TRANSPORT = "network.staging.transport"
"""The key that the answer gives in words, as the path between the GPUs."""

TRAFFIC_KEYS = (
    "inter_node",
    "intra_node",
    "allreduce",
    "rails",
    "background",
    "rates",
    "topology",
    "duplex",
    "crowded",
    "eager",
    "progress",
    "poll",
    "staging",
    "wire_bytes",
)
"""The keys of ``[network]`` that set the cost of messages. Commands set the others."""

GPU_NODE = {
    "network.rails": 1,
    "network.staging.bandwidth": PCIE_STAGING.bandwidth,
    "network.staging.host_rate": PCIE_STAGING.host_rate,
}
"""The values that go without saying: one link per node, and the usual staging."""


def describe_network(settings: Sequence[Mapping[str, Any]]) -> str:
    """Return the preset or the values of the network, given the trials' settings.

    A value that varies between the trials is left out, because a condition names it.
    """
    shared = {}
    for key, value in settings[0].items():
        if all(other.get(key) == value for other in settings):
            shared[key] = value

    name: str = shared.get(labels.NETWORK_NAME_KEY, "")
    changed = []
    if name in PRESETS:
        changed = _list_changed_keys(shared, name)
        has_own_links = shared.get("network.rails", 1) == PRESETS[name].rails
        if not changed and has_own_links and BANDWIDTH in shared and LATENCY in shared:
            return f"{name} ({format_si(shared[BANDWIDTH], 'bit/s')} per link)"

    values = []
    if BANDWIDTH in shared:
        rate = shared[BANDWIDTH]
        values.append(format_si(rate, "bit/s") if rate else "unlimited rate")
    if LATENCY in shared:
        values.append(f"{1e6 * shared[LATENCY]:,g} \N{MICRO SIGN}s latency")
    parts = [f"links of {join_names(values)}"] if values else []
    for key in changed:
        if key not in (BANDWIDTH, LATENCY):
            parts.append(f"{key} = {labels.format_short(shared[key])}")
    if name and name not in PRESETS:
        parts.append(f"based on {name}")
    return ", ".join(parts)


def _list_changed_keys(settings: Mapping[str, Any], preset: str) -> list[str]:
    """Return the `TRAFFIC_KEYS` whose values differ from a preset's."""
    changed = []
    for key, value in settings.items():
        table, *path = key.split(".")
        if table != "network" or path[0] not in TRAFFIC_KEYS or key == TRANSPORT:
            continue
        default: Any = PRESETS[preset]
        for part in path:
            if isinstance(default, msgspec.Struct):
                default = msgspec.structs.asdict(default)
            default = default.get(part) if isinstance(default, Mapping) else None
        if value != default and GPU_NODE.get(key) != value:
            changed.append(key)
    return changed
