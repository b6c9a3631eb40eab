"""Lookup of values in the nested provenance of a run."""

from collections.abc import Mapping
from typing import Any


def fact(provenance: Mapping[str, Any], name: str) -> Any:
    """Return one provenance value, wherever it is nested; None if absent."""
    waiting: list[Mapping[str, Any]] = [provenance]
    while waiting:
        section = waiting.pop()
        if name in section:
            return section[name]
        waiting += [value for value in section.values() if isinstance(value, Mapping)]
    return None
