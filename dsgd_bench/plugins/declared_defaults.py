"""Default settings of a plug-in, read from its source code without running it.

Traces from before `plugin_facts` need them for their labels.
"""

import ast
import warnings
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

from dsgd_bench.spec.source import PluginSource

_UNREADABLE = (SyntaxError, ValueError, TypeError, RecursionError, MemoryError)


def declared_defaults(
    pinned_name: str, sources: Mapping[str, PluginSource]
) -> Mapping[str, Any]:
    """Return the keyword-only defaults that are literals or constants of the file."""
    name, _, digest = pinned_name.partition("@")
    return _parse(sources[digest].text, name) if digest in sources else {}


@lru_cache(maxsize=64)
def _parse(text: str, name: str) -> Mapping[str, Any]:
    try:
        with warnings.catch_warnings(action="ignore"):
            statements = ast.parse(text).body
    except _UNREADABLE:
        return {}
    constants: dict[str, ast.expr] = {}
    defaults = {}
    for node in statements:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            for target in (
                node.targets if isinstance(node, ast.Assign) else [node.target]
            ):
                if isinstance(target, ast.Name):
                    constants[target.id] = node.value
        elif isinstance(node, ast.FunctionDef) and node.name == name:
            arguments = node.args
            for key, value in zip(
                arguments.kwonlyargs, arguments.kw_defaults, strict=True
            ):
                literal = (
                    constants.get(value.id) if isinstance(value, ast.Name) else value
                )
                if literal is not None:
                    with suppress(*_UNREADABLE):
                        defaults[key.arg] = ast.literal_eval(literal)
    return defaults
