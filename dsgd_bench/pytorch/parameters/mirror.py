"""The module's parameters as a copy of the algorithm's model, and the user's writes.

A write through ``.data`` changes no version counter, so writes are found by comparing
the parameters with the vector from which they were copied. The algorithm's next
``worker.update`` adds them to its local model, because only there is that model known,
locked and not in flight.
"""

import ctypes
from collections.abc import Mapping, Sequence

import torch

from dsgd_bench.arrays import HOST, Array, Device
from dsgd_bench.pytorch.parameters.model import LocalModel, copy_vector, host_copy

INTEGERS = {4: torch.int32, 8: torch.int64}

GIL_RELEASE_BYTES = 2**20
"""Size from which a comparison releases the GIL. Getting it back can take longer."""

_MEMCMP = (ctypes.PyDLL(None).memcmp, ctypes.CDLL(None).memcmp)
for _function in _MEMCMP:
    _function.argtypes = (ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t)


def differing(
    first: Sequence[torch.Tensor], second: Sequence[torch.Tensor]
) -> list[int]:
    """Return the indices at which two lists of tensors are not bit for bit equal."""
    pairs = list(zip(first, second, strict=True))
    if first[0].is_cuda and second[0].is_cuda:  # one synchronization for all
        flags = torch.stack([_differs(*pair).any() for pair in pairs]).tolist()
    else:
        flags = [_differs_on_host(*pair) for pair in pairs]
    return [index for index, flag in enumerate(flags) if flag]


def _differs(first: torch.Tensor, second: torch.Tensor) -> torch.Tensor:
    bits = INTEGERS[first.element_size()]
    return first.view(bits) != second.view(bits)


def _differs_on_host(first: torch.Tensor, second: torch.Tensor) -> bool:
    if first.is_cuda:
        first = first.cpu()
    if not (first.is_contiguous() and second.is_contiguous()):
        bits = INTEGERS[first.element_size()]
        return not torch.equal(first.view(bits), second.view(bits))
    nbytes = first.nbytes
    memcmp = _MEMCMP[nbytes >= GIL_RELEASE_BYTES]
    return bool(nbytes and memcmp(first.data_ptr(), second.data_ptr(), nbytes))


class Writes:
    """The user's changes to the parameters that the algorithm has not received yet.

    Attributes
    ----------
    changes : dict
        Index of a parameter -> its values before and after the change.
    """

    def __init__(self) -> None:
        self.changes: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}

    def __bool__(self) -> bool:
        return bool(self.changes)

    def add_to(self, parts: Sequence[torch.Tensor]) -> None:
        """Move a model by the changes; values that had not moved become the new ones.

        A value that is not finite is replaced, so that a write can undo a divergence.
        """
        for index, (old, new) in self.changes.items():
            parts[index].sub_(old).nan_to_num_(0.0, 0.0, 0.0).add_(new)

    def overwrite(self, parts: Sequence[torch.Tensor]) -> None:
        """Give the elements of a model that were changed their new values."""
        for index, (old, new) in self.changes.items():
            part = parts[index]
            is_changed = _differs(old, new).to(part.device)
            part.copy_(torch.where(is_changed, new.to(part.device), part))


class ParameterMirror:
    """Keeps a module's parameters equal to a vector, plus the user's writes.

    Attributes
    ----------
    source : array of shape (dim,)
        The vector that the parameters were last copied from. It must not change until
        `find_writes` or `detach` has been called.
    """

    def __init__(self, model: LocalModel, source: Array) -> None:
        self._model, self.source = model, source
        self._is_private = False
        self._buffers: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}

    def follow(self, x: Array) -> None:
        """Make `x` the source, without changing the parameters."""
        if self._is_private and x is not self.source:
            self._is_private = False
            self._model.forget_vectors()
        self.source = x

    def show(self, x: Array, writes: Writes | None = None) -> None:
        """Set the parameters to `x`, with the `writes` that it still lacks."""
        self.follow(x)
        self._model.copy_from(x)
        if writes:
            writes.add_to(self._model.values)

    def find_writes(self) -> Writes:
        """Return how the parameters differ from `source`; valid until the next call."""
        model, writes = self._model, Writes()
        values = model.values
        parts = model.parts(self.source)
        for index in differing(values, parts):
            if index not in self._buffers:  # a loop may clip its weights in every step
                old = torch.empty_like(parts[index], device=values[index].device)
                self._buffers[index] = old, torch.empty_like(old)
            old, new = self._buffers[index]
            writes.changes[index] = old.copy_(parts[index]), new.copy_(values[index])
        model.synchronize()
        return writes

    def count_written(self, writes: Writes) -> int:
        """Return how many parameters the user has written to since the last step."""
        return len(writes.changes)

    def detach(self, device: Device = HOST) -> None:
        """Copy `source` to `device`, so that the algorithm can run on alone."""
        if not self._is_private:
            self.source, self._is_private = copy_vector(self.source, device), True

    def differences(self, x: Array) -> dict[str, torch.Tensor]:
        """Return, by name, host copies of the parts of `x` that the parameters lack."""
        return {name: host_copy(part) for name, part in self.differing_parts(x).items()}

    def differing_parts(self, x: Array) -> dict[str, torch.Tensor]:
        """Return the `differences` as views of `x`."""
        model = self._model
        parts = model.parts(x)
        return {model.names[i]: parts[i] for i in differing(model.values, parts)}

    def rebuild(self, differences: Mapping[str, torch.Tensor], out: Array) -> None:
        """Set `out` to the vector for which `differences` were returned."""
        model = self._model
        model.copy_to(out)
        for name, part in zip(model.names, model.parts(out), strict=True):
            if name in differences:
                part.copy_(differences[name])
        model.synchronize()


class DirectParameters(ParameterMirror):
    """No mirror, for an algorithm whose optimizer steps the parameters in place."""

    def show(self, x: Array, writes: Writes | None = None) -> None:
        """Do nothing: the algorithm's vector is only a placeholder."""

    def find_writes(self) -> Writes:
        """Return no writes, since a write is already part of the model."""
        return Writes()

    def detach(self, device: Device = HOST) -> None:
        """Do nothing."""

    def differing_parts(self, x: Array) -> dict[str, torch.Tensor]:  # noqa: ARG002
        """Return no differences."""
        return {}

    def rebuild(self, differences: Mapping[str, torch.Tensor], out: Array) -> None:
        """Do nothing."""
