"""The datasets, batch and collate function of a script's `DataLoader` objects."""

from dataclasses import replace
from typing import Any

from torch.utils import data

from dsgd_bench.problems.pytorch.script_objects.recording import Recording
from dsgd_bench.problems.pytorch.user_code import UserCode
from dsgd_bench.problems.pytorch.workload import Workload

UNIFORM_SAMPLERS = data.SequentialSampler, data.RandomSampler, data.DistributedSampler
"""The samplers that draw all samples of a dataset equally often."""


def reject_prepared_loaders(workload: Workload, code: UserCode) -> None:
    """Raise `ConfigError` for a loader of Accelerate, which has one rank's samples."""
    for part in ("train", "validation"):
        if type(getattr(workload, part)).__module__.startswith("accelerate."):
            raise code.error(
                f"has a loader that Accelerate has prepared as {part}",
                "create the Workload before accelerator.prepare, or give the dataset, "
                "with batch and collate",
            )


def unpack_loaders(workload: Workload, code: UserCode) -> Workload:
    """Return a workload that has datasets in place of its loaders.

    Raises
    ------
    ConfigError
        If a trial could not read the samples that a loader reads.
    """
    train, validation = workload.train, workload.validation
    if isinstance(train, data.DataLoader):
        dataset, batch = _read_loader(train, "train", code)
        workload = replace(
            workload,
            train=dataset,
            collate=train.collate_fn if workload.collate is None else workload.collate,
            batch=batch if workload.batch is None else workload.batch,
        )
    if isinstance(validation, data.DataLoader):
        dataset, _ = _read_loader(validation, "validation", code)
        if isinstance(train, Recording):
            workload = replace(workload, collate=validation.collate_fn)
        elif validation.collate_fn != (workload.collate or data.default_collate):
            raise code.error(
                "has different collate functions for train and validation, but a "
                "study uses one for both",
                "give both the same one, omit validation, or let offer() record "
                "validation=iter(loader)",
            )
        workload = replace(workload, validation=dataset)
    return workload


def _read_loader(loader: Any, part: str, code: UserCode) -> tuple[Any, int | None]:
    """Return a loader's dataset and its batch size."""
    if isinstance(loader.dataset, data.IterableDataset):
        return loader.dataset, loader.batch_size
    batches = loader.batch_sampler
    if batches is None:
        raise code.error(
            f"has a loader without a batch_size as {part}",
            "give a dataset of single samples, with batch and collate",
        )
    sampler = batches.sampler if type(batches) is data.BatchSampler else batches
    if type(sampler) not in UNIFORM_SAMPLERS:
        raise code.error(
            f"has a loader with a {type(sampler).__name__} as {part}, but a study "
            "draws all samples equally often",
            "give its dataset or a Subset of it, with batch and collate",
        )
    return loader.dataset, batches.batch_size
