"""Metrics of a training step that make no rank wait.

Subclasses of Trainer, such as those of TRL, gather metrics from all ranks in every
step. That would make an algorithm wait as often as all-reduce does.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch
from accelerate import Accelerator
from accelerate.utils import recursively_apply

METRICS_ONLY_TRAINERS = ("SFTTrainer", "DPOTrainer")
"""Trainers of TRL whose steps also call ``gather`` only for metrics. In others, its
result may enter the loss, so it remains a collective."""


@contextmanager
def estimated_locally(trainer: Any) -> Iterator[None]:
    """Answer a trainer's requests for all ranks' metrics with this rank's, repeated.

    Shapes are unchanged, a mean is this rank's mean, and a sum is an estimate.
    """
    accelerator: Accelerator = trainer.accelerator
    ranks = accelerator.num_processes

    def repeat(tensor: torch.Tensor) -> torch.Tensor:
        return torch.cat([torch.atleast_1d(tensor.detach())] * ranks)

    def gather(values: Any, use_gather_object: bool = False) -> Any:
        if not use_gather_object:
            try:
                return recursively_apply(repeat, values, error_on_other_type=True)
            except TypeError:
                pass  # as in Accelerate, other values are gathered as a list
        return list(values) * ranks

    names = ["gather_for_metrics", *["gather"] * _gathers_only_metrics(trainer)]
    vars(accelerator).update(dict.fromkeys(names, gather))
    try:
        yield
    finally:
        for name in names:
            del vars(accelerator)[name]


def _gathers_only_metrics(trainer: object) -> bool:
    """Return whether the trainer's loss is that of one of `METRICS_ONLY_TRAINERS`."""
    owner = next(cls for cls in type(trainer).__mro__ if "compute_loss" in vars(cls))
    return (
        owner.__module__.startswith("trl.") and owner.__name__ in METRICS_ONLY_TRAINERS
    )
