"""A copy of the state that a module's forward passes may change, for the warm-up."""

from typing import Any

import torch


class ModuleState:
    """The buffers, tensors and numbers among the attributes of all submodules.

    The values are kept on the host, because a GPU's memory is planned without them.
    """

    def __init__(self, module: torch.nn.Module) -> None:
        self._attributes: list[tuple[torch.nn.Module, str, Any]] = []
        self._values: list[tuple[torch.Tensor, torch.Tensor]] = []
        for owner in module.modules():
            attributes = vars(owner) | dict(owner.named_buffers(recurse=False))
            for name, value in attributes.items():
                if isinstance(value, torch.Tensor | int | float | None):
                    self._attributes.append((owner, name, value))
                if _holds_values(value):
                    self._values.append((value, value.to("cpu", copy=True)))

    def restore(self) -> None:
        """Undo assignments to the attributes, and changes of the tensors in place."""
        for owner, name, value in self._attributes:
            if getattr(owner, name, value) is not value:
                setattr(owner, name, value)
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
