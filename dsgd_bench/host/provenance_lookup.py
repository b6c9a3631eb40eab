"""Lookup of values in the nested provenance of a run."""

from collections.abc import Mapping
from typing import Any


def find_value(provenance: Mapping[str, Any], name: str) -> Any:
    """Return one provenance value, wherever it is nested; None if absent."""
    stack: list[Mapping[str, Any]] = [provenance]
    while stack:
        section = stack.pop()
        if name in section:
            return section[name]
        stack += [value for value in section.values() if isinstance(value, Mapping)]
    return None
