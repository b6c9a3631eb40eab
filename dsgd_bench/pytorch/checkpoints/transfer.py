"""Transfer of nested states between ranks, in chunks instead of one pickle.

A sender thus needs no copy of its state, and a receiver allocates only the tensors
that it does not have yet.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from numpy.typing import NDArray

from dsgd_bench.pytorch.checkpoints import storage

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

CHUNK_BYTES = 2**20

Chunks = Iterator[NDArray[np.uint8]]


@dataclass(eq=False)
class _Slot:
    """A tensor's placeholder; `order` lists its dimensions by descending stride."""

    dtype: torch.dtype
    shape: tuple[int, ...]
    order: list[int]


def collect(fabric: "MpiFabric", values: dict[int, Any], root: int) -> dict[int, Any]:
    """Return host copies of all ranks' `values` on `root`, else nothing; collective.

    A tensor that equals the one at the same place in the previous value is shared.
    """
    sent: dict[_Slot, torch.Tensor] = {}
    outlines = {key: _outline(value, sent, {}) for key, value in values.items()}
    collected, previous = {}, None
    for source, received in enumerate(list(fabric.collect(outlines, root))):
        for key, outline in received.items():
            collected[key] = previous = _fill(
                outline, previous, _reader(fabric, source, sent), {}
            )
    if fabric.rank != root:
        for tensor in sent.values():
            for chunk in _chunks(tensor):
                fabric.send_bytes(chunk, root)
    return collected


def _is_dense(value: Any) -> bool:
    return type(value) is torch.Tensor and value.layout == torch.strided


def _outline(
    value: Any, sent: dict[_Slot, torch.Tensor], slots: dict[int, _Slot]
) -> Any:
    """Return `value` with slots for its tensors, which are added to `sent` in order.

    `slots` has those of the tensors seen so far, by identity.
    """
    if type(value) is dict:
        return {key: _outline(each, sent, slots) for key, each in value.items()}
    if type(value) is list:
        return [_outline(each, sent, slots) for each in value]
    if not _is_dense(value):
        return value.to("cpu", copy=True) if torch.is_tensor(value) else value
    if id(value) not in slots:
        order = sorted(range(value.dim()), key=value.stride, reverse=True)
        slots[id(value)] = slot = _Slot(value.dtype, tuple(value.shape), order)
        sent[slot] = value.detach().permute(order)
    return slots[id(value)]


def _bytes_of(tensor: torch.Tensor) -> torch.Tensor:
    flat = tensor.contiguous().view(-1)
    return flat.as_strided(flat.shape, (1,)).view(torch.uint8)  # also for one element


def _chunks(tensor: torch.Tensor) -> Chunks:
    data = _bytes_of(tensor)
    for start in range(0, len(data), CHUNK_BYTES):
        yield data[start : start + CHUNK_BYTES].cpu().numpy()
    storage.release_pages()


def _reader(
    fabric: "MpiFabric", source: int, sent: dict[_Slot, torch.Tensor]
) -> Callable[[_Slot], Chunks]:
    """Return a function that yields the bytes of a slot of rank `source`."""
    if source == fabric.rank:
        return lambda slot: _chunks(sent[slot])
    buffer = np.empty(CHUNK_BYTES, np.uint8)

    def receive(slot: _Slot) -> Chunks:
        nbytes = torch.Size(slot.shape).numel() * slot.dtype.itemsize
        for start in range(0, nbytes, CHUNK_BYTES):
            fabric.receive_bytes(chunk := buffer[: nbytes - start], source)
            yield chunk

    return receive


def _fill(
    outline: Any,
    other: Any,
    read: Callable[[_Slot], Chunks],
    filled: dict[_Slot, torch.Tensor],
) -> Any:
    """Return `outline` with tensors in its slots; equal ones come from `other`."""
    if type(outline) is dict:
        others = other if type(other) is dict else {}
        return {k: _fill(v, others.get(k), read, filled) for k, v in outline.items()}
    if type(outline) is list:
        others = dict(enumerate(other if type(other) is list else ()))
        return [_fill(v, others.get(i), read, filled) for i, v in enumerate(outline)]
    if not isinstance(outline, _Slot):
        return outline
    if outline not in filled:
        filled[outline] = _assemble(outline, read(outline), other)
        storage.release_pages()
    return filled[outline]


def _assemble(slot: _Slot, chunks: Chunks, other: Any) -> torch.Tensor:
    """Return the tensor whose bytes are `chunks`, which is `other` if that has them."""
    known, start, chunk = np.empty(0, np.uint8), 0, None
    if _is_dense(other) and (other.dtype, other.shape) == (slot.dtype, slot.shape):
        known = _bytes_of(other.permute(slot.order)).numpy()
        for chunk in chunks:
            if not np.array_equal(chunk, known[start : start + chunk.size]):
                break
            start += chunk.size
        else:
            shared: torch.Tensor = other
            return shared
    tensor = storage.allocate([slot.shape[dim] for dim in slot.order], slot.dtype)
    data = _bytes_of(tensor).numpy()
    data[:start] = known[:start]
    for each in chain([] if chunk is None else [chunk], chunks):
        data[start : start + each.size] = each
        start += each.size
    return tensor.permute(np.argsort(slot.order).tolist())
