"""Detection of tensors on the meta device, which have a shape but no values."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves

from dsgd_bench.errors import ConfigError

SHAPE_READERS = frozenset({"__len__", "size", "dim", "numel"})
"""Functions that need no values."""


def reject_meta_tensors(module: torch.nn.Module, subject: str) -> None:
    """Raise `ConfigError` for a parameter or buffer on the meta device."""
    for name, parameter in module.named_parameters():
        if parameter.is_meta:
            raise _error(f"parameter {name}", subject)
    for name, buffer in module.named_buffers():
        if buffer.is_meta:
            raise _error(f"buffer {name}", subject)


def watch_meta_attributes(
    module: torch.nn.Module, subject: str
) -> AbstractContextManager[Any]:
    """Return a context that rejects the use of an attribute on the meta device.

    An unused one is harmless, and loading a pretrained model may leave it behind.
    """
    names = {}
    for prefix, owner in module.named_modules():
        for key, value in vars(owner).items():
            members = value if isinstance(value, list | tuple) else [value]
            for tensor in value.values() if isinstance(value, dict) else members:
                if isinstance(tensor, torch.Tensor) and tensor.is_meta:
                    names[id(tensor)] = f"{prefix}.{key}".lstrip(".")
    return _MetaWatcher(names, subject) if names else nullcontext()


class _MetaWatcher(TorchFunctionMode):  # type: ignore[misc]
    def __init__(self, names: Mapping[int, str], subject: str) -> None:
        super().__init__()
        self._names, self._subject = names, subject

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: object,
        args: tuple[Any, ...] = (),
        kwargs: dict[str, Any] | None = None,
    ) -> Any:
        name = getattr(func, "__name__", "")
        if name == "__get__":  # a property, which may be a view such as ``.T``
            is_use = isinstance(func(*args), torch.Tensor)
        else:
            is_use = name not in SHAPE_READERS
        if is_use:
            for value in tree_leaves((args, kwargs)):
                if id(value) in self._names:
                    raise _error(f"attribute {self._names[id(value)]}", self._subject)
        return func(*args, **(kwargs or {}))


def _error(tensor: str, subject: str) -> ConfigError:
    return ConfigError(
        f"{tensor} of {subject} is on the meta device, so it has no values; create it "
        "on the CPU, also if the checkpoint that you load does not contain it"
    )
