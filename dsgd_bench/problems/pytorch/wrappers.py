"""Wrappers such as ``torch.compile``, which hide a module's names and arguments."""

from collections.abc import Iterator
from typing import Any

import torch

WRAPPED_ATTRIBUTES = {
    "OptimizedModule": "_orig_mod",
    "DataParallel": "module",
    "DistributedDataParallel": "module",
}
"""The attribute that holds the wrapped module, by the name of PyTorch's class.

Checkpoint wrappers are absent, because they remove their own prefix."""


def unwrapped(module: torch.nn.Module) -> torch.nn.Module:
    """Return the module inside all wrappers around it."""
    while attribute := wrapped_attribute(module):
        module = getattr(module, attribute)
    return module


def plain_state_dict(module: torch.nn.Module) -> dict[str, Any]:
    """Return the state dict under the names that it has without any wrappers."""
    # Innermost first, so that the rest of a prefix is still in place.
    prefixes = list(_wrapper_prefixes(module, ""))[::-1]
    plain = {}
    for key, value in module.state_dict().items():
        name = key
        for outer, inner in prefixes:
            if name.startswith(inner):
                name = outer + name.removeprefix(inner)
        plain[name] = value
    return plain


def _wrapper_prefixes(
    module: torch.nn.Module, prefix: str
) -> Iterator[tuple[str, str]]:
    """Yield the prefix of each wrapper and of the module in it, outermost first."""
    if attribute := wrapped_attribute(module):
        yield prefix, f"{prefix}{attribute}."
    for name, child in module._modules.items():  # named_children omits shared modules
        if child is not None:
            is_hidden = name == "_checkpoint_wrapped_module"
            yield from _wrapper_prefixes(child, prefix + f"{name}." * (not is_hidden))


def wrapped_attribute(module: torch.nn.Module) -> str:
    """Return the attribute in which a wrapper holds its module; "" for no wrapper."""
    for cls in type(module).__mro__:
        if cls.__module__.startswith("torch.") and cls.__name__ in WRAPPED_ATTRIBUTES:
            return WRAPPED_ATTRIBUTES[cls.__name__]
    return ""
