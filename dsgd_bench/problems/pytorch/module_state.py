"""A copy of the state that a module's forward passes may change, for the warm-up."""

from collections import OrderedDict, defaultdict
from copy import copy
from typing import Any

import torch

CONTAINERS = list, set, dict, OrderedDict, defaultdict
"""Types whose entries are restored; a subclass may be read-only."""

BOOKKEEPING = frozenset(vars(torch.nn.Module()))
"""Attributes that every module has, whose containers belong to PyTorch."""


class ModuleState:
    """The attributes and buffers of all submodules, and their containers' entries.

    A cache is thus restored with its key, unless that is in a nested container. The
    values are kept on the host, because a GPU's memory is planned without them.
    """

    def __init__(self, module: torch.nn.Module) -> None:
        self._attributes: list[tuple[torch.nn.Module, str, Any]] = []
        self._values: list[tuple[torch.Tensor, torch.Tensor]] = []
        self._containers: list[tuple[Any, Any]] = []
        for owner in module.modules():
            attributes = vars(owner) | dict(owner.named_buffers(recurse=False))
            for name, value in attributes.items():
                self._attributes.append((owner, name, value))
                if type(value) in CONTAINERS and name not in BOOKKEEPING:
                    self._containers.append((value, copy(value)))
                if _holds_values(value):
                    self._values.append((value, value.to("cpu", copy=True)))

    def restore(self) -> None:
        """Undo assignments to the attributes, and changes of the tensors in place."""
        for owner, name, value in self._attributes:
            if getattr(owner, name, value) is not value:
                setattr(owner, name, value)
        for container, entries in self._containers:
            if isinstance(container, list):
                container[:] = entries
            else:
                container.clear()
                container.update(entries)
        for tensor, saved in self._values:
            if tensor.shape != saved.shape:
                tensor.data = saved.to(tensor.device)
            elif not torch.equal(tensor.cpu(), saved):
                tensor.data.copy_(saved)  # a copy from pageable memory synchronizes


def _holds_values(value: Any) -> bool:
    """Return whether `value` is a plain tensor that is not derived from parameters."""
    if type(value) is not torch.Tensor:
        return False
    return value.layout == torch.strided and not (value.requires_grad or value.is_meta)
