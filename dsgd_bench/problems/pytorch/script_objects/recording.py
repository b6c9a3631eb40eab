"""The recording of a stream of batches, as a dataset that trials read by index."""

import itertools
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from torch.utils._pytree import tree_flatten, tree_leaves, tree_map, tree_unflatten
from torch.utils.data import DataLoader, IterableDataset

from dsgd_bench.problems.pytorch.user_code import UserCode
from dsgd_bench.problems.pytorch.workload import Workload

MAX_STEPS, MAX_BYTES = 2000, 2**31
"""Limits on the recorded training steps, and on the size of each recording."""

MAX_VALIDATION_BATCHES = 500
"""Limit on the recorded validation batches, whose stream may be endless."""

BATCH_REMEDY = (
    "give batches of tensors that differ only in their first dimension, which counts "
    "the samples, or give a map-style Dataset"
)


class Recording:
    """Samples that need no collate function of the user's.

    Attributes
    ----------
    columns : tensor, or tuple, list or dict of tensors
        All samples, in the form of one batch.
    """

    def __init__(self, columns: Any) -> None:
        self.columns = columns

    def __len__(self) -> int:
        return len(tree_leaves(self.columns)[0])

    def __getitem__(self, index: int) -> Any:
        return tree_map(lambda column: column[index], self.columns)


def is_stream(source: Any) -> bool:
    """Return whether samples come from a function or an iterable, without an index."""
    dataset = source.dataset if isinstance(source, DataLoader) else source
    if isinstance(dataset, IterableDataset):
        return True
    is_indexed = hasattr(dataset, "__getitem__")
    return not is_indexed and (callable(dataset) or isinstance(dataset, Iterable))


def record_streams(workload: Workload, code: UserCode) -> Workload:
    """Return a workload that has a `Recording` in place of each stream.

    Raises
    ------
    ConfigError
        If a stream fails, is empty, or has batches that cannot be joined.
    """
    if is_stream(workload.validation):
        recording, _ = _record(workload, "validation", MAX_VALIDATION_BATCHES, code)
        workload = replace(workload, validation=recording)
    if not is_stream(workload.train):
        return workload
    steps = min(workload.steps or MAX_STEPS, MAX_STEPS)
    count = steps * (workload.ranks or 1) * workload.accumulation
    recording, batch = _record(workload, "train", count, code)
    collate = workload.collate
    if isinstance(workload.validation, Recording | None):
        collate = None  # nothing needs it, and it may be impossible to save
    elif collate is None and not isinstance(workload.validation, DataLoader):
        is_batched = (
            isinstance(workload.train, DataLoader) and workload.train.batch_size
        )
        collate = workload.train.collate_fn if is_batched else None
    batch = workload.batch or batch
    return replace(workload, train=recording, collate=collate, batch=batch)


def _record(
    workload: Workload, part: str, count: int, code: UserCode
) -> tuple[Recording, int]:
    """Return the samples of at most `count` batches, and the size of the first."""
    stream = getattr(workload, part)
    if isinstance(stream, IterableDataset):
        if not workload.batch:
            raise code.error(
                f"has an IterableDataset as {part}, but no batch",
                "give its DataLoader, or give batch",
            )
        stream = DataLoader(stream, workload.batch, collate_fn=workload.collate)
    rows: list[list[torch.Tensor]] = []
    forms, nbytes = [], 0
    with code.running(lambda: f"reading batch {len(rows)} of {part}"):
        for batch in itertools.islice(_iterate(stream), count):
            plain = dict(batch) if isinstance(batch, Mapping) else batch
            leaves, structure = tree_flatten(plain)
            row = [_copy_to_host(leaf, part, code) for leaf in leaves]
            forms.append((structure, [x.shape[1:] for x in row]))
            if len({len(x) for x in row}) != 1 or forms[-1] != forms[0]:
                shapes = [list(x.shape) for x in row]
                fault = f"has the shapes {shapes} in batch {len(rows)} of {part}"
                raise code.error(fault, BATCH_REMEDY)
            nbytes += sum(x.nbytes for x in row)
            if rows and nbytes > MAX_BYTES:
                break
            rows.append(row)
    if not rows:
        raise code.error(
            f"has no batches in {part}", "give a stream that is not used up"
        )
    columns = [torch.cat(column) for column in zip(*rows, strict=True)]
    return Recording(tree_unflatten(columns, forms[0][0])), len(rows[0][0])


def _iterate(stream: Any) -> Iterator[Any]:
    """Yield the batches of an iterable, or of a function that returns one per call."""
    if isinstance(stream, Iterable):
        yield from stream
        return
    while not isinstance(result := stream(), Iterator):
        yield result
    yield from result  # it is a generator function


def _copy_to_host(leaf: Any, part: str, code: UserCode) -> torch.Tensor:
    """Return a copy of a batch's tensor, since a stream may reuse its buffers."""
    if isinstance(leaf, np.ndarray) and leaf.ndim:
        return torch.from_numpy(np.array(leaf))
    if not (isinstance(leaf, torch.Tensor) and leaf.ndim):
        name = "scalar" if isinstance(leaf, torch.Tensor) else type(leaf).__name__
        raise code.error(f"has a {name} in the batches of {part}", BATCH_REMEDY)
    return leaf.detach().to("cpu", copy=True)
