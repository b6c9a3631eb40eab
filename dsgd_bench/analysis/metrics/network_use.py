"""The network that carried a run between hosts, from the counters in its trace."""

from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.analysis.metrics.node_traffic import inter_node_bytes, node_indices
from dsgd_bench.host.network_paths import PATH_COUNTERS, NetworkUse, identify_network

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace


def find_network(trace: "Trace") -> NetworkUse:
    """Return the network of a run; it is unknown on one host, and in a simulation."""
    if not any(np.isfinite(trace[name]).any() for name in PATH_COUNTERS):
        return NetworkUse()
    _, first_on_node = np.unique(node_indices(trace), return_index=True)
    hosts = [
        {name: float(trace[name][rank]) for name in PATH_COUNTERS}
        for rank in first_on_node
    ]
    return identify_network(hosts, inter_node_bytes(trace) or 0.0)
