"""The numbers by which the step of a trial is compared with the script's."""

import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import torch

from dsgd_bench.problems.pytorch.adapter import step_seed
from dsgd_bench.problems.pytorch.loader import seed_python_and_numpy
from dsgd_bench.problems.pytorch.task import Batch
from dsgd_bench.pytorch.internals import tree_leaves

MAX_ELEMENTS = 4096
"""The compared elements of each tensor."""

FLOOR = 0.1
"""The share of the median size that is added to each tensor's, which may be noise."""

UPDATES = 2
"""The compared steps of the optimizer; the second shows its momentum."""

Step = dict[str, list[torch.Tensor]]
"""Elements of the tensors of a step's parts, such as ``batch`` and ``gradient``."""


def seed_step() -> None:
    """Seed all global generators as the first step of a trial does."""
    torch.manual_seed(step_seed(0, 0, 0))
    seed_python_and_numpy(step_seed(0, 0, 0))


def draw_gradients(shapes: Sequence[Any], number: int) -> Iterator[torch.Tensor]:
    """Yield the random gradient of each parameter for one of the `UPDATES`.

    With real gradients, Adam would turn the rounding errors of a zero into steps.
    """
    generator = torch.Generator().manual_seed(number)
    for shape in shapes:
        values = torch.empty(shape, dtype=torch.float32, device="cpu")
        yield values.normal_(0, 0.01, generator=generator)


def summarize(tensors: Iterable[torch.Tensor]) -> list[torch.Tensor]:
    """Return copies of evenly spaced elements of each tensor, on the host."""
    summaries = []
    for tensor in tensors:
        flat = tensor.detach().to_dense().reshape(-1)
        picked = flat[:: len(flat) // MAX_ELEMENTS | 1].cpu().real
        summaries.append(picked.to(torch.float64, copy=True).nan_to_num(0, 0, 0))
    return summaries


def summarize_batch(batch: Batch) -> list[torch.Tensor]:
    """Return `summarize` of the tensors in a batch."""
    leaves = tree_leaves([batch.args, batch.kwargs, batch.target])
    return summarize(leaf for leaf in leaves if isinstance(leaf, torch.Tensor))


def measure_errors(own: list[torch.Tensor], others: list[torch.Tensor]) -> list[float]:
    """Return the relative difference of each tensor, or 1 if any shapes differ."""
    if [x.shape for x in own] != [x.shape for x in others]:
        return [1.0]
    if not own:
        return [0.0]
    floor = FLOOR * float(np.median([_root_mean_square(x) for x in own]))
    errors = []
    for first, second in zip(own, others, strict=True):
        size = max(_root_mean_square(first), _root_mean_square(second)) + floor
        errors.append(_root_mean_square(first - second) / (size or 1))
    return errors


def _root_mean_square(x: torch.Tensor) -> float:
    return float(x.norm()) / math.sqrt(len(x) or 1)
