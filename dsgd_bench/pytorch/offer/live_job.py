"""The step of a script's live objects, around which the offer supplies the loop."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import torch
from torch.utils import data

from dsgd_bench.problems.pytorch.datasets import DatasetSamples
from dsgd_bench.problems.pytorch.precision import autocast_dtype
from dsgd_bench.problems.pytorch.script_objects.recording import is_stream
from dsgd_bench.problems.pytorch.task import Batch, ModulePlacement
from dsgd_bench.problems.pytorch.user_code import UserCode
from dsgd_bench.problems.pytorch.workload import Workload
from dsgd_bench.problems.pytorch.workload_task import WorkloadTask


class LiveJob:
    """The script's own model, loss and optimizers, on the model's device.

    Attributes
    ----------
    task : WorkloadTask
        Calls its ``module`` and the loss as a trial does; it has no data.
    """

    def __init__(self, workload: Workload, code: UserCode) -> None:
        self.model = model = workload.model
        model.train()
        self.trained = [p for p in model.parameters() if p.requires_grad]
        self.device, dtype = self.trained[0].device, self.trained[0].dtype.to_real()
        given = workload.optimizer
        given = given if isinstance(given, list | tuple) else [given]
        self.optimizers = [x for x in given if isinstance(x, torch.optim.Optimizer)]
        context: Any = SimpleNamespace(device=self.device)
        narrow = autocast_dtype(workload.precision or "")
        self.placement = ModulePlacement(context, dtype, narrow)
        bare = replace(workload, train=[None], validation=None, metric=None)
        self.task = WorkloadTask(bare, code, self.placement, lambda: (bare, code))
        self._samples = DatasetSamples(bare, "train", code, self.placement)

    def prepare(self, collated: Any) -> Batch:
        """Move a batch of the script's loader to the device."""
        return self._samples.prepare(collated)

    def add_gradient(self, batch: Batch, passes: int = 1) -> torch.Tensor:
        """Take one of a step's forward and backward `passes`, and return its loss."""
        loss = self.task.loss(self.task.forward(batch), batch)
        (loss / passes).backward()
        return loss

    def update(self, clip: float | None = None) -> None:
        """Clip the gradients, step the optimizers, and clear the gradients."""
        if clip:
            torch.nn.utils.clip_grad_norm_(self.trained, clip)
        for optimizer in self.optimizers:
            optimizer.step()
        self.model.zero_grad()


def as_loader(workload: Workload, part: str = "train") -> Any:
    """Return the script's source of batches; a bare dataset gets a loader."""
    source = getattr(workload, part)
    is_dataset = isinstance(source, data.IterableDataset) or not is_stream(source)
    if isinstance(source, data.DataLoader) or not is_dataset:
        return source
    return data.DataLoader(source, workload.batch or 1, collate_fn=workload.collate)


def iterate(source: Any) -> Iterator[Any]:
    """Yield the batches of an iterable, or of a function that returns one per call."""
    if isinstance(source, Iterable):
        for batch in source:  # noqa: UP028 (that would close the script's generator)
            yield batch
        return
    while not isinstance(result := source(), Iterator):
        yield result
    yield from result  # it is a generator function
