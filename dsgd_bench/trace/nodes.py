"""The number of nodes of a run."""

from collections.abc import Mapping
from typing import Any

from dsgd_bench.host.provenance_lookup import find_value
from dsgd_bench.spec.trial import Trial


def count_nodes(trial: Trial, provenance: Mapping[str, Any]) -> int:
    """Return the number of real or simulated nodes of a run; 0 if it is unknown."""
    hosts = None if trial.network else find_value(provenance, "hosts")
    return len(set(map(str, hosts))) if isinstance(hosts, list) else trial.planned_nodes
