"""Lookup of values in the nested provenance of a run."""

from collections.abc import Mapping
from typing import Any

from dsgd_bench.spec.trial import Trial


def find_value(provenance: Mapping[str, Any], name: str) -> Any:
    """Return one provenance value, wherever it is nested; None if absent."""
    stack: list[Mapping[str, Any]] = [provenance]
    while stack:
        section = stack.pop()
        if name in section:
            return section[name]
        stack += [value for value in section.values() if isinstance(value, Mapping)]
    return None


def count_nodes(trial: Trial, provenance: Mapping[str, Any]) -> int:
    """Return the number of real or simulated nodes of a run; 0 if it is unknown."""
    hosts = None if trial.network else find_value(provenance, "hosts")
    return len(set(map(str, hosts))) if isinstance(hosts, list) else trial.planned_nodes
